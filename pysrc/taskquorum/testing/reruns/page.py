"""Renders a rerun's report as one HTML page without scripts or other files."""

from __future__ import annotations

import json
from collections.abc import Mapping
from html import escape
from typing import Any, Final

from taskquorum.testing.reruns.report import TITLES, RerunReport, TaskRerun, excerpt, reply_text, shown_cost

CHARACTERS_MAX: Final = 20_000
QUESTION_CHARACTERS_MAX: Final = 300
_REMARKS: Final = {"output-denied": " was declined", "output-error": " has failed"}
_ORDER: Final = ("different", "stopped", "not_checked", "same")
_HEAD: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>taskquorum rerun</title>
<style>
  :root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif; }
  body { max-width: 80rem; margin: 2rem auto; padding: 0 1rem; }
  pre { margin: .5rem 0; white-space: pre-wrap; overflow-wrap: anywhere; }
  table { width: 100%; border-collapse: collapse; table-layout: fixed; }
  th, td { padding: .25rem .75rem; border: 1px solid #8886; text-align: left; vertical-align: top; }
  body > details { margin: 1rem 0; padding-left: 1rem; border-left: 4px solid #888; }
  summary { cursor: pointer; }
  .same { border-color: #2a9d5c; }
  .different { border-color: #d9822b; }
  .stopped { border-color: #d64545; }
</style>
<h1>Rerun</h1>
"""


def page_of(report: RerunReport) -> str:
    tasks = sorted(report.tasks, key=lambda task: _ORDER.index(task.verdict))
    return "\n".join([_HEAD, _block(report.summary), *(_section(task, report.currency) for task in tasks), "</html>\n"])


def _section(task: TaskRerun, currency: str) -> str:
    is_open = "" if task.verdict == "same" else " open"
    new = _outcome(task.new_result, task.new_error) if task.has_finished else _block(task.detail)
    identity = f"{escape(task.task_type)} <code>{escape(task.task_id)}</code>"
    question = _question_of(task.data)
    return f"""<details class="{task.verdict}"{is_open}>
<summary><b>{TITLES[task.verdict]}</b> {escape(question) or identity}</summary>
{f"<p>{identity}</p>" if question else ""}
<p>{escape(task.reason)}</p>
{_block(task.detail) if task.has_finished and task.new_result == task.old_result else ""}
<details><summary>Data</summary>{_block(task.data)}</details>
<table>
<tr><th>Recorded</th><th>Now</th></tr>
<tr><td>{_outcome(task.old_result, task.old_error)}</td><td>{new}</td></tr>
<tr><td>Cost: {escape(shown_cost(task.old_cost, currency))}</td><td>Cost: {escape(shown_cost(task.new_cost, currency))}</td></tr>
</table>
</details>"""


def _outcome(result: Any, error: Mapping[str, str] | None) -> str:
    if error is not None:
        return _block(f"{error['code']}: {error['message']}")
    calls = "".join(f"<li><code>{escape(call)}</code></li>" for call in _calls_of(result))
    text = reply_text(result)
    if text is result and not calls:
        return _block(result)
    listed = f"<ul>{calls}</ul>" if calls else "<p>No tool calls.</p>"
    said = "" if text is result else _block(text)
    return f"{listed}{said}<details><summary>Whole message</summary>{_block(result)}</details>"


def _question_of(data: Any) -> str:
    """Returns the start of a chat turn's prompt, or an empty string for any other task."""
    match data:
        case {"message": {"role": "user", "parts": [*parts]}}:
            text = " ".join(str(part.get("text")) for part in parts if isinstance(part, dict) and part.get("type") == "text")
            return text if len(text) <= QUESTION_CHARACTERS_MAX else f"{text[:QUESTION_CHARACTERS_MAX]}…"
    return ""


def _calls_of(result: Any) -> list[str]:
    match result:
        case {"role": "assistant", "parts": [*parts]}:
            return [_described(part) for part in parts if isinstance(part, dict) and "toolCallId" in part]
    return []


def _described(call: Mapping[str, Any]) -> str:
    tool = call.get("toolName") or str(call.get("type")).removeprefix("tool-")
    return f"{tool}({excerpt(call.get('input'))}){_REMARKS.get(str(call.get('state')), '')}"


def _block(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value, indent=2, ensure_ascii=False, default=repr)
    if len(text) > CHARACTERS_MAX:
        text = f"{text[:CHARACTERS_MAX]}\n… --json has the other {len(text) - CHARACTERS_MAX:,} characters."
    return f"<pre>{escape(text)}</pre>"
