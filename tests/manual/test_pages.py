"""Runs the examples of the README and the manual exactly as they are printed. `pages.py` describes the notation."""

import re
from pathlib import Path

import pytest

import taskquorum
from tests.manual.pages import MODEL_PAGES, ROOT, Reader, find_unchecked, matches, read_blocks
from tests.support.cluster import Node

RUN_ELSEWHERE = {
    "docs/operations/": "tests/cluster/programs/test_documents.py",
    "docs/internals/": "tests/cluster/programs/test_documents.py",
    "docs/reference/": "tests/cluster/programs/test_documents.py",
    "docs/concepts/scheduling.md": "tests/cluster/programs/test_documents.py",
    "docs/guides/chat.md": "typescript/test/turns/guide.test.ts",
}
"""Pages whose commands need other machines or clusters of their own, and the test that is responsible for them."""

ALL_PAGES = ["README.md", *sorted(page.relative_to(ROOT).as_posix() for page in (ROOT / "docs").rglob("*.md"))]
PAGES = [page for page in ALL_PAGES if not page.startswith(tuple(RUN_ELSEWHERE))] + ["docs/reference/chat.md"]


@pytest.mark.cluster
@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", [page for page in PAGES if page not in MODEL_PAGES and read_blocks(ROOT / page)])
@pytest.mark.slow_cases
def test_examples_run_as_printed(page: str, node: Node, tmp_path: Path) -> None:
    reader = Reader(node, tmp_path, {})
    try:
        reader.follow(ROOT / page)
    finally:
        reader.stop_agents()


def test_only_isolated_pages_import_a_model_sdk() -> None:
    sdk = re.compile(r"^\s*(from|import) (a2a|openai|anthropic|agents|pydantic_ai|langchain\w*|langgraph)\b", re.MULTILINE)
    importing = {page for page in PAGES if any(sdk.search(block.code) for block in read_blocks(ROOT / page))}
    assert importing <= set(MODEL_PAGES)


def test_no_block_is_left_out() -> None:
    assert [problem for page in PAGES for problem in find_unchecked(ROOT / page)] == []


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("<!-- test: skip, because it is slow -->\n```python\npass\n```\n", "cannot be skipped"),
        ('```python title="unused.py"\npass\n```\n', "no later block"),
        ("```py\npass\n```\n", "needs a title"),
        ("* An item\n\n    ```python\n    pass\n    ```\n", "is indented"),
        ("<!-- test: backgruond -->\n```sh\ntrue\n```\n", "unknown instruction"),
        ("<!-- test: stop -->\n\n```sh\ntrue\n```\n", "not on the line before"),
    ],
)
def test_a_block_that_would_not_run_is_reported(text: str, problem: str, tmp_path: Path) -> None:
    (tmp_path / "page.md").write_text(text)
    (found,) = find_unchecked(tmp_path / "page.md")
    assert problem in found


def test_output_must_match_except_at_an_ellipsis() -> None:
    assert matches("task ... completed\n", "task 01J completed \n")
    assert not matches("task ... completed", "task 01J failed")
    assert not matches("completed", "completed\nand more")


def test_the_error_reference_lists_the_replay_warnings_of_the_sdk() -> None:
    tables = (ROOT / "docs/reference/errors.md").read_text().partition("## Task errors")[2]
    listed = set(re.findall(r"^\| `(\w+)` \|", tables, re.MULTILINE))
    source = "".join(path.read_text() for path in Path(taskquorum.__file__).parent.glob("agent/**/*.py"))
    reported = set(re.findall(r'\.(?:doubt|refuse|_?caution)\(\s*"([a-z_]+)"', source))
    assert reported and reported <= listed
