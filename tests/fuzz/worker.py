"""Runs one Python target under atheris: `python -m tests.fuzz.worker TARGET [libFuzzer's options]`.

An exception does not end the run. The first input for each place that raises is saved with its traceback.
"""

import hashlib
import importlib.util
import os
import sys
import traceback
from pathlib import Path
from random import Random

import atheris

from tests.fuzz import targets
from tests.fuzz.mutation import Mutator

INSTRUMENTED = ["taskquorum", "taskquorum_server", "cronsim", "tomllib", "jwt"]


def main() -> None:
    name, *options = sys.argv[1:]
    prefix = next(option for option in options if option.startswith("-artifact_prefix=")).partition("=")[2]
    if module := os.environ.get("FUZZ_HTTP_MODULE"):
        _load_http(module)
    with atheris.instrument_imports(include=INSTRUMENTED):
        target = targets.load(name)
    seeds = target.seeds()
    mutator = Mutator(seeds, target.WORDS)
    for seed in seeds:
        Path(options[-1], hashlib.sha1(seed).hexdigest()).write_bytes(seed)
    words = Path(os.environ["TMPDIR"], "words")
    words.write_text("".join('"{}"\n'.format("".join(f"\\x{byte:02x}" for byte in word)) for word in target.WORDS))

    def check(data: bytes) -> None:
        try:
            target.check(data)
        except Exception as error:  # noqa: BLE001 - Every exception is a finding.
            frames = traceback.extract_tb(error.__traceback__)
            place = next((frame for frame in reversed(frames) if "/taskquorum" in frame.filename), frames[-1])
            file = Path(f"{prefix}{type(error).__name__}-{Path(place.filename).stem}-{place.lineno}")
            if not file.exists():
                file.write_bytes(data)
                file.with_name(f"{file.name}.txt").write_text("".join(traceback.format_exception(error)), errors="replace")

    def mutate(data: bytes, size_max: int, seed: int) -> bytes:
        return mutator.mutate(data, Random(seed), lambda part: atheris.Mutate(part or b"a", len(part) + 32))[:size_max]

    atheris.Setup([name, f"-dict={words}", *options], check, custom_mutator=mutate)
    atheris.Fuzz()


def _load_http(file: str) -> None:
    """Replaces the installed `_http` module with the instrumented build."""
    spec = importlib.util.spec_from_file_location("taskquorum_server._http", file)
    assert spec is not None and spec.loader is not None
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[spec.name])


if __name__ == "__main__":
    main()
