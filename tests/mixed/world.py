"""Keeps the world outside the cluster in files, which the agents and the test share."""

import contextlib
import fcntl
from dataclasses import dataclass
from pathlib import Path

BANK = "bank"
TIMELINE = "timeline"
VIOLATIONS = "violations"
BROKEN_MODEL = "the model of this agent is broken"


@dataclass(frozen=True)
class World:
    directory: Path

    def lines(self, name):
        path = self.directory / name
        return path.read_text().splitlines() if path.exists() else []

    def append(self, name, line):
        with (self.directory / name).open("a") as file:
            file.write(f"{line}\n")

    def report(self, violation):
        self.append(VIOLATIONS, violation)

    def broken_flag(self, agent_id):
        """Returns the file whose existence makes the agent's model calls fail."""
        return self.directory / f"{agent_id}.broken"

    def read_document(self, document):
        with self._locked(document):
            return self.lines(document)

    def write_document(self, document, lines, check_fence):
        """Replaces a document, and returns the lines that this has erased."""
        draft = self.directory / f"{document}.draft"
        # The lock keeps a rival from reading while a writer is frozen between its check and its write.
        with self._locked(document):
            check_fence()
            erased = [line for line in self.lines(document) if line not in lines]
            draft.write_text("".join(f"{line}\n" for line in lines))
            draft.replace(self.directory / document)
        return erased

    @contextlib.contextmanager
    def _locked(self, document):
        with (self.directory / f"{document}.lock").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield
