"""Prints a random sample of the product's comments or error messages, for a reader to judge out of context.

    python -m tools.text_sample comments 120 --seed 1
    python -m tools.text_sample errors 75 --seed 1

A comment is shown with the line of code that it describes. An error message is shown as the code that creates it. A Rust
error that is only part of a message is shown with the `#[error]` text that surrounds it, because that text holds the remedy.
"""

import argparse
import ast
import functools
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
_COMMENT: Final = re.compile(r"(?:^ *(?://|# ).*\n)+.*", re.MULTILINE)
_DOCSTRING: Final = re.compile(r'(?:^.+\n)?^ *"""(?s:.*?)"""', re.MULTILINE)
_STRING: Final = r'"(?:[^"\\]|\\.)* (?:[^"\\]|\\.)*"'
_RUST_ERROR: Final = re.compile(rf"(?:#\[error\(|\bErr\((?:[\w:]+!?\(\s*)*){_STRING}", re.DOTALL)
_RUST_TESTS: Final = re.compile(r"^( *)#\[cfg\(test\)\]\n(?: *#.*\n)*.*(?:;$|\{\n(?s:.*?)^\1\})", re.MULTILINE)
_RUST_ENUM: Final = re.compile(r"^pub(?:\(\w+\))? enum (\w+) \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
_RUST_VARIANT: Final = re.compile(r'#\[error\(\s*("(?:[^"\\]|\\.)*").*?\)\]\s*(\w+)(.*?),\n', re.DOTALL)


def sources() -> Iterator[Path]:
    yield from sorted((ROOT / "pysrc").rglob("*.py"))
    yield from sorted((ROOT / "cython_ext").glob("*.p*"))
    yield from sorted((ROOT / "rust").glob("**/src/**/*.rs"))


def comments(path: Path) -> list[str]:
    text = path.read_text(encoding="utf-8")
    return [*_COMMENT.findall(text), *([] if path.suffix == ".rs" else _DOCSTRING.findall(text))]


@functools.cache
def _variants() -> list[tuple[str, str, str]]:
    """Returns the name (`Enum::Variant`), the `#[error]` text and the fields of every Rust error variant."""
    return [
        (f"{enum}::{variant}", message, fields)
        for path in sources()
        if path.suffix == ".rs"
        for enum, body in _RUST_ENUM.findall(path.read_text(encoding="utf-8"))
        for message, variant, fields in _RUST_VARIANT.findall(body)
    ]


def _with_wrappers(code: str) -> str:
    """Appends the `#[error]` text of the variant that `code` creates, and of a variant that wraps its error type."""
    lowered = code.lower()  # A constructor such as `StoreError::damaged` is named after its variant.
    for name, message, _ in _variants():
        is_payload = f"{name.lower()}(" in lowered
        if is_payload or code.endswith(message):
            shown = [f"{name}: {message}"] if is_payload and message != '"{0}"' else []
            enum = name.partition("::")[0]
            shown += [f"{outer}: {text}" for outer, text, fields in _variants() if re.search(rf"\b{enum}\b", fields)][:1]
            return "\n    shown inside ".join([code, *shown])
    return code


def _rust_errors(path: Path, text: str) -> list[str]:
    if path.suffix == ".rs" and (path.relative_to(ROOT).parts[1] == "testing" or path.stem == "tests"):
        return []
    return [_with_wrappers(code) for code in _RUST_ERROR.findall(_RUST_TESTS.sub("", text))]


def errors(path: Path) -> list[str]:
    """Returns the errors in a file. The state machine's rejections are taken in the wording that users see."""
    text = path.read_text(encoding="utf-8")
    if path.suffix != ".py":
        return _rust_errors(path, text)
    nodes = list(ast.walk(ast.parse(text)))
    if path.name == "rejection_text.py":
        found = [value for node in nodes if isinstance(node, ast.Dict) for value in node.values]
    else:
        found = [node.exc for node in nodes if isinstance(node, ast.Raise) and node.exc]
    return [code for code in map(ast.unparse, found) if re.search(r"[a-z] [a-z]+ [a-z{]", code)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=("comments", "errors"))
    parser.add_argument("count", type=int)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    extract = comments if given.kind == "comments" else errors
    items = [(path, text) for path in sources() for text in extract(path)]
    print(f"{given.count} of {len(items):,} {given.kind}")
    for number, (path, text) in enumerate(random.Random(given.seed).sample(items, given.count), 1):
        print(f"\n[{number}] {path.relative_to(ROOT)}\n{text}")


if __name__ == "__main__":
    main()
