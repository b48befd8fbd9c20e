"""Writes all generated pages, or only the named ones: `python -m tools.docs [cli.md ...]`."""

import sys

from tools.docs import PAGES, REFERENCE, generate

for name in sys.argv[1:] or PAGES:
    (REFERENCE / name).write_text(generate(name), encoding="utf-8")
