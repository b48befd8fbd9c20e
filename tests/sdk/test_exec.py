"""Tests the parts of `taskquorum exec` that need no cluster: its options, the check of the program, and reading the result."""

import math
import shutil
from dataclasses import asdict
from pathlib import Path

import pytest
import typer

from taskquorum import TaskFailed
from taskquorum.cli import agent, exec_result
from taskquorum.cli.application import app
from taskquorum.cli.exec_check import check_program
from taskquorum.cli.exec_result import OutputTail, result_in_file, result_in_output
from taskquorum.cli.exec_runner import _read_schema
from taskquorum.cli.plain_parser import parse_exec

SAVED = '{\n\t"name": "é"\n}\n'
AS_PEOPLE_SAVE_IT = [
    SAVED.strip().encode(),
    SAVED.replace("\n", "\r\n").encode("utf-8-sig"),
    SAVED.replace("\n", "\r\n").encode("utf-16"),
    SAVED.encode("utf-16-be"),
]


@pytest.mark.parametrize("with_options", [False, True])
@pytest.mark.parametrize("program", [["--", "run", "--help", "--", "-v"], ["run", "--slots", "9"]])
def test_both_parsers_agree_and_leave_the_programs_arguments_alone(with_options, program, monkeypatch) -> None:
    arguments, parsed = ["--task-type", "t"], []
    for parameter in typer.main.get_command(app).commands["exec"].params[1:] if with_options else []:
        arguments += [flag if parameter.is_flag else f"{flag}={len(arguments)}" for flag in parameter.opts * 2]
    for name in ("TASKQUORUM_TOKEN", "TASKQUORUM_CA"):
        monkeypatch.setenv(name, "")
    monkeypatch.setenv("TASKQUORUM_SERVER", "http://127.0.0.1:1")
    monkeypatch.setattr(agent, "run_exec", parsed.append)
    app(["exec", *arguments, *program], standalone_mode=False)
    assert asdict(parse_exec([*arguments, *program])) == asdict(parsed[0])
    assert parsed[0].command == program[program.index("run") :]


@pytest.mark.parametrize("arguments", [["--", "true"], ["--task-type", "t"], ["--task-type", "t", "--tasks", "0", "true"]])
def test_incorrect_usage_exits_with_2(arguments) -> None:
    with pytest.raises(SystemExit, match="2"):
        parse_exec(arguments)


@pytest.mark.parametrize(
    ("content", "mode", "name", "advice"),
    [
        (b"#!/bin/sh\n", 0o755, "./missing", "there is no program './missing'"),
        (b"#!/bin/sh\n", 0o755, "./a-script --fast", "separate words"),
        (b"#!/bin/sh\n", 0o755, "a-script", "write ./a-script"),
        (b"#!/bin/sh\n", 0o755, "./", "is a directory"),
        (b"#!/bin/sh\n", 0o644, "./a-script", "chmod +x ./a-script"),
        (b"#!/bin/sh\r\necho\r\n", 0o755, "./a-script", "Windows line endings"),
        (b"\xef\xbb\xbf#!/bin/sh\n", 0o755, "./a-script", "byte order mark"),
        (b"echo hello\n", 0o755, "./a-script", "#!/bin/sh"),
        (b"#!/no/such/shell\n", 0o755, "./a-script", "'/no/such/shell'"),
        (b"#!/usr/bin/env no-such-shell\n", 0o755, "./a-script", "'no-such-shell'"),
    ],
)
def test_a_program_that_cannot_run_is_refused_with_advice(content, mode, name, advice, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("a-script").write_bytes(content)
    Path("a-script").chmod(mode)
    with pytest.raises(ValueError) as refused:
        check_program(name)
    assert advice in str(refused.value)


@pytest.mark.parametrize("first_line", ["#!/bin/sh", "#! /bin/sh -e", "#!/usr/bin/env sh", "#!/usr/bin/env -S sh -e"])
def test_scripts_and_compiled_programs_are_accepted(first_line, tmp_path) -> None:
    (script := tmp_path / "a script").write_text(f"{first_line}\ntrue\n")
    script.chmod(0o755)
    assert [check_program(name) for name in (str(script), "sh", shutil.which("sh"))] == [None] * 3


@pytest.mark.parametrize("content", AS_PEOPLE_SAVE_IT)
def test_result_and_schema_files_are_read_as_people_save_them(content, tmp_path) -> None:
    (file := tmp_path / "file.json").write_bytes(content)
    assert result_in_file(file) == _read_schema(str(file)) == {"name": "é"}


@pytest.mark.parametrize(("content", "value"), [(b"", None), (b"\r\n", None), (b"[%d, Infinity]" % 10**30, [10**30, math.inf])])
def test_unusual_result_files(content, value, tmp_path) -> None:
    (file := tmp_path / "result.json").write_bytes(content)
    assert result_in_file(file) == value


@pytest.mark.parametrize(
    ("content", "code", "cause"),
    [
        (b'{"a": 1,\n"b": None}', "result_not_json", "line 2 column 6"),
        (b"1\n2\n", "result_not_json", "line 2"),
        (b'"caf\xe9"', "result_not_json", "Write it as UTF-8"),
        (b"[" * 200_000, "result_not_json", "nested too deeply"),
        (b" " * 300_001, "result_too_large", "larger than"),
    ],
    ids=["python", "two values", "latin-1", "deep", "large"],
)
def test_a_wrong_result_file_fails_the_task_for_good(content, code, cause, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(exec_result, "OFFLOADED_BYTES_MAX", 300_000)
    (file := tmp_path / "result.json").write_bytes(content)
    with pytest.raises(TaskFailed) as failed:
        result_in_file(file)
    assert (failed.value.code, failed.value.attempt_retryable) == (code, False) and cause in failed.value.message


def from_output(output: bytes):
    tail = OutputTail(100)
    tail.add(output)
    return result_in_output(tail)


@pytest.mark.parametrize(
    ("output", "result"),
    [
        (b"", None),
        (b"42\n", 42),
        (b"007\n", "007"),
        (b'\xef\xbb\xbf{"a": 1}\r\n\r\n', {"a": 1}),
        (b'{"epoch": 1}\n{"epoch": 2}\n', {"epoch": 2}),
        (b'[info] starting\n{\n  "a": [\n    {}\n  ]\n}\n', {"a": [{}]}),
        (b'[\n{"a": 1},\n{"a": 2}\n]', [{"a": 1}, {"a": 2}]),
        (b"10%\r100%\rdone [ok]\n", "done [ok]"),
        (b"\xff\xfe", "\ufffd\ufffd"),
        (b"line\n" * 100 + b"[1]", [1]),
    ],
)
def test_the_end_of_the_output_is_the_result(output, result) -> None:
    assert from_output(output) == result


@pytest.mark.parametrize("output", [b"1" * 101, b"[\n" + b"  1,\n" * 100 + b"  1\n]"])
def test_a_result_that_was_cut_off_is_not_returned(output) -> None:
    with pytest.raises(TaskFailed, match="result_too_large"):
        from_output(output)


@pytest.mark.parametrize(
    ("content", "cause"), [(b"[]", "must contain a JSON Schema"), (b'{\n"a": 1,\n}', "line"), (None, "path")]
)
def test_a_wrong_schema_file_is_refused(content, cause, tmp_path) -> None:
    if content is not None:
        (tmp_path / "schema.json").write_bytes(content)
    with pytest.raises(ValueError, match=cause):
        _read_schema(str(tmp_path / "schema.json"))


def test_a_fragment_of_the_output_is_not_a_result():
    assert from_output(b'[info] rows\n[\n{"id":1},\n[2]\n]\n') == [{"id": 1}, [2]]
    assert from_output(b"1234e567\n") == "1234e567"
    with pytest.raises(TaskFailed, match="closing bracket"):
        from_output(b"{\n  id: 1\n}\n")
