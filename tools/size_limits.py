"""Checks that no source file has more than 600 lines and no function more than 80.

`python tools/size_limits.py` measures the Python, Cython, JavaScript and Rust files of the checkout, tests and generated code
included, prints the largest, and exits with 1 if one is over its limit. A function counts from its signature to its last line,
with its docstring, comments, blank lines and inner functions.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from pygments.lexers import get_lexer_by_name
from pygments.token import Comment, String

ROOT: Final = Path(__file__).resolve().parent.parent
FILE_LINES_MAX: Final = 600
FUNCTION_LINES_MAX: Final = 80
LARGEST_SHOWN: Final = 5

Spans = Iterator[tuple[int, int]]
"""The first and the last line of each function, counted from 1."""


class Size(NamedTuple):
    lines: int
    place: str


def main() -> int:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    files: list[Size] = []
    functions: list[Size] = []
    for name in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
        path = ROOT / name
        if path.suffix in FINDERS and path.is_file():
            text = path.read_text(encoding="utf-8")
            files.append(Size(len(text.splitlines()), name))
            functions += [Size(last - first + 1, f"{name}:{first}") for first, last in FINDERS[path.suffix](text)]
    violations = report("files", files, FILE_LINES_MAX) + report("functions", functions, FUNCTION_LINES_MAX)
    return 1 if violations else 0


def report(kind: str, sizes: list[Size], lines_max: int) -> int:
    """Prints the largest, among them all that are over the limit, and returns how many are."""
    violations = sum(size.lines > lines_max for size in sizes)
    print(f"{len(sizes)} {kind}, {violations} over {lines_max} lines; the largest:")
    for size in sorted(sizes, reverse=True)[: max(violations, LARGEST_SHOWN)]:
        print(f"{size.lines:6}  {size.place}")
    return violations


def python_functions(text: str) -> Spans:
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.lineno, node.end_lineno or node.lineno


def cython_functions(text: str) -> Spans:
    """A function lasts while lines are indented further than its `def`, or close its parameters."""
    code = _code_only(text, "cython")
    for head in re.finditer(r"^( *)(?:async def|def|cp?def(?! class)) [^=\n]*\(.*", code, re.MULTILINE):
        body = re.compile(rf"(?:\s*\n{head[1]}(?: +\S|\)).*)*").match(code, head.end())
        assert body is not None
        yield _line(code, head.start()), _line(code, body.end())


def rust_functions(text: str) -> Spans:
    code = _code_only(text, "rust")
    for head in re.finditer(r"\bfn \$?\w+", code):
        yield _line(code, head.start()), _line(code, _end(code, head.end(), ";}"))


def javascript_functions(text: str) -> Spans:
    code = _code_only(text, "javascript")
    method = r"^ *(?:(?:static|async|get|set) )*(?!(?:if|for|while|switch)\b)#?\w+(?=\(.*\) \{$)"
    for head in re.finditer(rf"\bfunction\b|=>|{method}", code, re.MULTILINE):
        yield _line(code, head.start()), _line(code, _end(code, head.end(), ";,}"))


def _code_only(text: str, language: str) -> str:
    """The text with comments and strings blanked, so that the brackets in them do not count."""
    tokens = get_lexer_by_name(language, stripnl=False).get_tokens(text)
    return "".join(re.sub(r".", " ", part) if kind in Comment or kind in String else part for kind, part in tokens)


def _end(code: str, start: int, terminators: str) -> int:
    """The offset of the first terminator outside brackets, or of the bracket that closes around `start`."""
    depth = 0
    for offset in range(start, len(code)):
        depth += (code[offset] in "([{") - (code[offset] in ")]}")
        if depth < 0 or (depth == 0 and code[offset] in terminators):
            return offset
    raise ValueError(f"the function in line {_line(code, start)} does not end")


def _line(code: str, offset: int) -> int:
    return code.count("\n", 0, offset) + 1


FINDERS: Final[dict[str, Callable[[str], Spans]]] = {
    ".py": python_functions,
    ".pyi": python_functions,
    ".pyx": cython_functions,
    ".pxi": cython_functions,
    ".js": javascript_functions,
    ".rs": rust_functions,
}

if __name__ == "__main__":
    sys.exit(main())
