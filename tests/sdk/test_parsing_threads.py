"""Tests that a task survives a fault of CPython's parser, which is not thread-safe in some versions."""

import ast
import runpy

from taskquorum.testing import TaskEnvironment

PROGRAM = """
async def job(ctx, data):
    return await ctx.effect("pay", str, 1)
"""


def test_an_effect_runs_although_another_thread_disturbs_the_parser(tmp_path, monkeypatch):
    parse = ast.parse
    faults = [SystemError("AST constructor recursion depth mismatch (before=87, after=84)")]

    def disturbed(source, *arguments, **options):
        if faults and source == PROGRAM:
            raise faults.pop()
        return parse(source, *arguments, **options)

    (tmp_path / "job.py").write_text(PROGRAM)
    job = runpy.run_path(str(tmp_path / "job.py"))["job"]
    monkeypatch.setattr(ast, "parse", disturbed)
    assert TaskEnvironment().run(job) == "1"
    assert not faults
