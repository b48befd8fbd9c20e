"""Checks that user-supplied text cannot inject control characters or fake lines into command output or logs."""

import ast
import io
import json
import logging
import subprocess
import sys
import unicodedata
from pathlib import Path

import pytest

import taskquorum
from taskquorum.cli import files, output, plain_output
from taskquorum.common import logs
from taskquorum.errors import InvalidError

FORGED = "2026-01-01T00:00:00.000000Z ERROR forged"
TEXT = f"a\tb\r\n{FORGED}\x1b[2J\x07\x0b\x7f\x85\x9b\u2028\u202e\u2066\udc80é"

SOURCES = Path(taskquorum.__file__).parents[1]
PRINTERS = {"print", "pprint", "echo", "secho", "Console", "print_exc", "print_exception", "basicConfig", "Formatter"}
MAY_PRINT = {
    "taskquorum/cli/plain_output.py": "This module escapes the output of all commands.",
    "taskquorum/cli/output.py": "It draws tables of escaped cells.",
    "taskquorum/common/logs.py": "This module escapes all log lines.",
    "taskquorum/agent/runner/agent_logs.py": "It installs the filter of logs.py.",
    "taskquorum/agent/runner/task_logs.py": "It formats records for a task's log, and prints nothing.",
    "taskquorum/agent/isolation/child.py": "It installs the formatter of logs.py.",
    "taskquorum_server/main.py": "The ready line holds only the node's own settings.",
    "taskquorum_server/scheduling/warmup.py": "It prints a duration during the build.",
    "taskquorum_server/tools/dev_cluster.py": "It prints the addresses of the cluster that it has started.",
    "taskquorum_server/tools/demo/screen.py": "The demo shows only its own tasks.",
}


def controls(shown: str, allowed: str = "\n") -> set[str]:
    kinds = ("Cc", "Cf", "Cs", "Zl", "Zp")
    return {character for character in shown if unicodedata.category(character) in kinds} - set(allowed)


def prints(node: ast.AST) -> bool:
    if isinstance(node, ast.Call):
        return (getattr(node.func, "id", None) or getattr(node.func, "attr", None)) in PRINTERS
    streams = {"stdout", "stderr", "__stdout__", "__stderr__"}
    if isinstance(node, ast.ImportFrom):
        return node.module == "sys" and any(alias.name in streams for alias in node.names)
    return isinstance(node, ast.Attribute) and node.attr in streams and getattr(node.value, "id", None) == "sys"


def test_no_module_bypasses_the_output_functions_that_escape_text() -> None:
    """If this fails, use print_rows, print_fields, print_line, print_text, print_json or say from taskquorum.cli.output."""
    found = {
        path.relative_to(SOURCES).as_posix()
        for path in SOURCES.glob("taskquorum*/**/*.py")
        if any(map(prints, ast.walk(ast.parse(path.read_bytes()))))
    }
    assert "taskquorum/cli/plain_output.py" in found and found - MAY_PRINT.keys() == set()


def test_no_control_character_reaches_a_terminal(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "dumb")
    output.print_rows(("a", "b"), [[TEXT, {TEXT: [TEXT]}]])
    output.print_fields({TEXT: TEXT})
    output.print_line(TEXT, TEXT)
    output.print_entry(TEXT)
    output.say(TEXT)
    plain_output.print_failure(InvalidError(TEXT, field=TEXT))
    shown = "".join(capsys.readouterr())
    assert not controls(shown, "\n\t") and f"\n{FORGED}" not in shown
    output.print_text(TEXT)
    assert not controls(capsys.readouterr().out, "\n\t")
    for value in (TEXT, TEXT[:-2]):
        output.print_json({value: value})
        shown = capsys.readouterr().out
        assert not controls(shown) and json.loads(shown) == {value: value}


def test_a_value_cannot_add_a_row_or_column_to_piped_output(capsys: pytest.CaptureFixture[str]) -> None:
    output.print_rows(("a", "b"), [[TEXT, {TEXT[:-2]: 1}]])
    output.print_fields({TEXT: TEXT})
    rows = [line.split("\t") for line in capsys.readouterr().out.splitlines()]
    assert [len(row) for row in rows] == [2, 2] and not controls("".join(rows[0] + rows[1]))
    assert json.loads(rows[0][1]) == {TEXT[:-2]: 1}
    output.print_line("a key", "a\nvalue and more", separator=" ")
    assert capsys.readouterr().out == "a\\u0020key a\\nvalue and more\n"


def test_a_failure_as_json_keeps_its_field(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["taskquorum", "submit", "--json"])
    plain_output.print_failure(InvalidError(TEXT, field="/priority"))
    shown = capsys.readouterr().err
    assert not controls(shown) and json.loads(shown)["error"].items() >= {"field": "/priority", "detail": TEXT}.items()


@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_no_characters_are_lost_in_a_non_utf8_locale(encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    monkeypatch.setattr(logging, "lastResort", None)

    def printed(on_terminal: bool) -> bytes:
        raw = io.BytesIO()
        raw.isatty = lambda: on_terminal
        with monkeypatch.context() as patch:
            for name in ("stdout", "stderr"):
                patch.setattr(sys, name, io.TextIOWrapper(raw, encoding, newline="\r\n"))
            plain_output.set_up_streams()
            output.print_text("ë✓\n")
            output.print_json("ë✓")
            return raw.getvalue()

    assert printed(on_terminal=False) == 'ë✓\n"ë✓"\n'.encode()
    text, document = printed(on_terminal=True).decode(encoding).splitlines()
    assert text.endswith("\\u2713") and json.loads(document) == "ë✓"


def test_an_argument_that_looks_like_invalid_json_is_rejected() -> None:
    for text in ('{"limit": Infinity}', "[NaN]", "[1e400]", r'["\ud800"]'):
        with pytest.raises(ValueError, match=r"not valid JSON.*column"):
            files.read_value(text)
    assert files.read_value("ë".encode().decode("ascii", "surrogateescape")) == "ë"


def record(message: str, *arguments: object) -> logging.LogRecord:
    try:
        raise ValueError(TEXT)
    except ValueError:
        return logging.LogRecord("taskquorum.agent", logging.ERROR, "", 0, message, arguments, sys.exc_info())


@pytest.mark.parametrize("handler_is_ours", [True, False])
def test_user_text_cannot_forge_a_log_line(handler_is_ours: bool) -> None:
    stream, logger = io.StringIO(), logging.Logger("taskquorum.agent")
    logger.addHandler(handler := logging.StreamHandler(stream))
    handler.setFormatter(logs.TextLines() if handler_is_ours else logging.Formatter("%(asctime)s %(message)s"))
    logs.escape_records(logger)
    logger.handle(record("%s failed\nTraceback (most recent call last):\n  in a child: %s", TEXT, TEXT))
    first, *others = stream.getvalue().splitlines()
    assert first.endswith("\\u2066\\udc80é failed") and not controls(stream.getvalue(), "\n\t")
    assert others.count("  | Traceback (most recent call last):") == 2 and all(line.startswith("  | ") for line in others)


def test_a_json_log_line_preserves_the_text_and_escapes_control_characters() -> None:
    line = logs.JsonLines({}).format(record("%s", TEXT[:-2]))
    assert not controls(line, "") and json.loads(line)["message"] == TEXT[:-2]


@pytest.mark.slow
def test_importing_the_package_before_pytest_gives_no_warning(tmp_path: Path) -> None:
    (tmp_path / "test_nothing.py").write_text("def test_nothing(): assert 1 + 1 == 2\n")
    program = "import taskquorum, pytest; raise SystemExit(pytest.main(['-q', '-W', 'error', '-p', 'taskquorum']))"
    environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(SOURCES)}
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=environment, capture_output=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
