"""Displays the demo as it runs: one line per event and, on a terminal, a progress bar below them."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Self

from rich.console import Console
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table

from taskquorum.cli.output import on_terminal
from taskquorum_server.tools.demo.findings import Findings

REDRAW_S = 0.1


class Screen:
    """A context manager that displays the findings while it is open."""

    def __init__(self, findings: Findings, *, quiet: bool) -> None:
        self._findings = findings
        self._console = Console(quiet=quiet, markup=False, highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, transient=True) if on_terminal() and not quiet else None
        self._notes_written = 0

    def __enter__(self) -> Self:
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._show()
        if self._live is not None:
            self._live.stop()

    def write(self, *lines: str, style: str | None = None) -> None:
        """Prints permanent lines above the progress bar."""
        self._console.print("\n".join(lines), style=style, soft_wrap=True, emoji=False)

    async def run(self) -> None:
        """Redraws the display until it is cancelled."""
        while True:
            self._show()
            await asyncio.sleep(REDRAW_S)

    def _show(self) -> None:
        findings = self._findings
        for at, text in findings.notes[self._notes_written :]:
            self.write(f"{at:5.1f} s  {text}", style="yellow" if "SIGKILL" in text else None)
        self._notes_written = len(findings.notes)
        if self._live is not None and findings.tasks:
            done = min(findings.board.completed, findings.tasks)
            line = Table.grid(padding=(0, 2))
            line.add_row(
                ProgressBar(total=findings.tasks, completed=done, width=24),
                f"{done}/{findings.tasks} tasks",
                f"{findings.ledger.charges.total()}/{findings.calls_needed} calls paid",
                f"leader {findings.leader or 'none'}",
            )
            self._live.update(line, refresh=True)
