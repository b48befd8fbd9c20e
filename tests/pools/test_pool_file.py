"""Tests that a pool file is read as people save it, and that each mistake is refused with its line."""

import codecs
import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from taskquorum.pools.pool_file import AgentSettings, PoolFile, Resources, parse_pool_file, read_pool_file
from taskquorum.pools.yaml_section import PoolFileError
from tests.manual.pages import ROOT, read_blocks

BASE = "name: gpu\ntask_types: [train]\ncommand: taskquorum agent worker:agent\nmaximum: 8\n"
FULL = (
    BASE
    + """\
minimum: 1
image: example/worker:1.10
resources: {cpu: 500m, memory: 1.5Gi, gpu: 1, example.com/fpga: 2}
env: {VERSION: 1.10, COUNTRY: no, CODE: 007, EMPTY: , CITY: Zürich}
server: [http://a:8080, http://b:8080/]
start_timeout: 5m
agent:
  slots: 2
  capabilities: {nlp: 0.8}
  labels: {spot: true}
  resources: {gpus: 1}
  tasks: 10
  idle: 90s
  grace: 0
"""
)


def read(text: str | bytes) -> PoolFile:
    return parse_pool_file(Path("pool.yaml"), text.encode() if isinstance(text, str) else text, "ray")


def test_every_key_is_read() -> None:
    pool = read(FULL)
    assert (pool.name, pool.task_types, pool.minimum, pool.maximum) == ("gpu", ("train",), 1, 8)
    assert pool.command == ("taskquorum", "agent", "worker:agent")
    assert pool.resources == Resources(0.5, 3 << 29, 1, {"example.com/fpga": 2})
    assert pool.env == {"VERSION": "1.10", "COUNTRY": "no", "CODE": "007", "EMPTY": "", "CITY": "Zürich"}
    assert (pool.image, pool.server, pool.start_timeout_s) == ("example/worker:1.10", "http://a:8080,http://b:8080", 300)
    assert pool.agent == AgentSettings(2, {"nlp": 0.8}, {"spot": "true"}, {"gpus": 1}, 10, 90, 0)


@pytest.mark.parametrize(
    "raw",
    [
        codecs.BOM_UTF8 + FULL.encode(),
        FULL.encode("utf-16"),
        codecs.BOM_UTF16_BE + FULL.encode("utf-16-be"),
        FULL.replace("\n", "\r\n"),
        FULL.replace("\n", "\r"),
        FULL.rstrip(),
        f"# A comment\n---\n{FULL}\n\n---\n",
        FULL.replace("\n", "  \n"),
        FULL.replace("\n", "\t\n"),
        FULL.replace("maximum: 8", "maximum:\t8\t# eight"),
        FULL.replace("maximum: 8", 'maximum: "08"'),
        FULL.replace("[train]", "train"),
        FULL.replace("taskquorum agent worker:agent", "|\n  taskquorum agent \\\n    worker:agent"),
        FULL.replace("taskquorum agent worker:agent", "[taskquorum, agent, 'worker:agent']"),
        FULL.replace("  slots: 2\n", "  <<: {slots: 2, tasks: 3}\n"),
    ],
)
def test_other_ways_to_save_the_file_give_the_same_pool(raw: str | bytes) -> None:
    pool, clean = read(raw), read(FULL)
    assert (pool.digest(), pool.maximum, pool.task_types) == (clean.digest(), 8, ("train",))


BOMB = "ray:\n  a0: &a0 [x, x]\n" + "".join(f"  a{n}: &a{n} [*a{n - 1}, *a{n - 1}, *a{n - 1}]\n" for n in range(1, 25))


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("", 1, "got nothing"),
        ("- name: gpu\n", 1, "got a list"),
        (BASE + "min: 1\n", 5, "unknown key 'min'. Did you mean minimum?"),
        (BASE + "agent:\n  slots: 1\n  idel: 5\n", 7, "unknown key 'agent.idel'. Did you mean idle?"),
        (BASE + "maximum: 9\n", 5, "already set on line 4"),
        (BASE + "ray:\n  runtime_env:\n    pip: a\n    pip: b\n", 8, "already set on line 7"),
        (BASE + "minimum: 9\n", 5, "minimum (9) is above maximum (8)"),
        (BASE + "minimum: -1\n", 5, "whole number from 0 to 1000, got '-1'"),
        (BASE + "minimum: true\n", 5, "got 'true'"),
        (BASE + "minimum: 1.5\n", 5, "got '1.5'"),
        (BASE + "minimum: [1]\n", 5, "got a list"),
        (BASE + "agent:\n\tslots: 1\n", 6, "Indent with spaces"),
        (BASE + "agent:\n  slots: 1\n \ttasks: 1\n", 7, "tab"),
        (BASE + "agent:\n  slots: 1\n tasks: 1\n", 7, "indentation"),
        (BASE + "agent:\n\xa0\xa0slots: 1\n", 6, r"\xa0\xa0slots"),
        (BASE.replace("name: ", "name:\xa0"), 2, "the colons"),
        (BASE + "agent: 3\n", 5, "must be a mapping"),
        (BASE + "agent:\n  idle: 1:30\n", 6, "such as 30, 90s or 5m"),
        (BASE + "agent:\n  capabilities:\n    nlp: .nan\n", 7, "from 0 to 1"),
        (BASE + "agent:\n  labels: {taskquorum.pool: other}\n", 6, "the pool sets"),
        (BASE + "resources: {cpu: 0,5}\n", 5, "'5' has no value"),
        (BASE + "resources:\n  memory: 4\n", 6, "with its unit"),
        (BASE + "resources:\n  memory: 512m\n", 6, "with its unit"),
        (BASE + "resources:\n  GPU: 1\n", 6, "Did you mean gpu?"),
        (BASE + "env:\n  A-B: 1\n", 6, "not a variable name"),
        (BASE + 'env:\n  A: "\\0"\n', 6, "null or surrogate"),
        (BASE + "env:\n  TASKQUORUM_AGENT_IDLE: 1\n", 6, "the pool sets"),
        (BASE + "server: taskquorum:8080\n", 5, "is not a URL"),
        (BASE + 'image: "open\nminimum: 1\n', 5, "closing quotes"),
        (BASE + "image: {{ image }}\n", 5, "placeholder"),
        (BASE + "image: !!python/object/apply:os.getcwd []\n", 5, "is not supported"),
        (BASE + "image: *missing\n", 5, "undefined alias"),
        (BASE + "image: a\x07\n", 5, "control characters"),
        (BASE + "---\n" + BASE, 6, "second YAML document"),
        (BASE + "ray: " + "[" * 5000, 5, "nest"),
        (BASE + "ray: &a {b: *a}\n", 5, "expands to"),
        (BASE + BOMB, 6, "expands to"),
        (BASE.replace("gpu", "GPU pool"), 1, "lowercase"),
        (BASE.replace("[train]", "[]"), 2, "task_types is missing"),
        (BASE.replace("[train]", "train, test"), 2, "must be a list"),
        (BASE.replace("[train]", "\n  - a\n  - b: c"), 4, "must be text"),
        (BASE.replace("maximum: 8\n", ""), 1, "maximum is missing"),
        (BASE.replace("taskquorum agent", "cd app && taskquorum agent"), 3, "does not run in a shell"),
        (BASE.replace("worker:agent", "worker:agent --label 'a"), 3, "Check its quotes"),
        ((BASE + "env: {CITY: Zürich}\n").encode("cp1252"), 5, "save the file as UTF-8"),
    ],
    ids=lambda value: repr(value)[-30:],
)
def test_a_mistake_is_refused_with_its_line(text: str | bytes, line: int, words: str) -> None:
    with pytest.raises(PoolFileError, match=rf"^pool\.yaml, line {line}\b") as raised:
        read(text)
    assert words in str(raised.value)


@pytest.mark.parametrize(
    "text",
    [
        BASE + "env: {TASKQUORUM_TOKEN: hidden}\n",
        BASE + "server: http://user:hidden@a:8080\n",
        BASE.replace("worker:agent", "worker:agent --token=hidden"),
    ],
)
def test_a_credential_is_refused_without_being_shown(text: str) -> None:
    with pytest.raises(PoolFileError, match="engines show") as raised:
        read(text)
    assert "hidden" not in str(raised.value)


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    (tmp_path / "large").write_text("#" * 300_000)
    for path, words in ((tmp_path / "absent", "No such file"), (tmp_path, "directory"), (tmp_path / "large", "256 KiB")):
        with pytest.raises(PoolFileError, match=words):
            read_pool_file(path, "ray")


def test_only_the_settings_of_a_job_change_the_digest() -> None:
    assert read(BASE).digest() == read(BASE.replace("8", "3") + "minimum: 1\nkubernetes: {namespace: a}\n").digest()
    assert read(BASE).digest() != read(BASE + "ray: {runtime_env: {pip: [a]}}\n").digest()


@settings(max_examples=300, deadline=None, derandomize=True)
@given(st.integers(0, len(FULL)), st.integers(0, 5), st.text("\t\n :-[]{},&*!|>'\"#%?<=\\a0é\x85", max_size=4))
def test_a_damaged_file_is_read_or_refused_with_a_line(position: int, removed: int, inserted: str) -> None:
    try:
        read(FULL[:position] + inserted + FULL[position + removed :]).digest()
    except PoolFileError as error:
        assert str(error).startswith("pool.yaml, line ")


def test_the_files_of_the_guide_are_valid() -> None:
    blocks = [block for block in read_blocks(ROOT / "docs/guides/pools.md") if block.language == "yaml"]
    assert {read(block.code).name for block in blocks} == {"train"}


def with_command(text):
    return read("".join(f"command: {json.dumps(text)}\n" if one.startswith("command") else one for one in BASE.splitlines(True)))


@pytest.mark.parametrize("text", ["pip install a\nrun", "cd /app; run", "a&&b", "run >/tmp/log", "run # now"])
def test_shell_syntax_in_a_command_is_refused(text):
    with pytest.raises(PoolFileError, match="does not run in a shell"):
        with_command(text)


@pytest.mark.parametrize("text", ["run\n--fast\n", "run \\\nfast", "run 'a; b'", "run http://a?b&c#d", "run a>=2"])
def test_one_command_may_look_similar(text):
    assert len(with_command(text).command) == 2


def test_storage_has_units():
    assert read(BASE + "resources: {ephemeral-storage: 20Gi}\n").resources.custom == {"ephemeral-storage": 20 << 30}
