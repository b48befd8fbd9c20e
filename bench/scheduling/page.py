"""Combines several scheduling reports into a table for the terminal and a self-contained HTML page."""

import html
from collections.abc import Mapping, Sequence
from typing import Any

from matplotlib import pyplot

from bench.report import STYLE, svg
from taskquorum_server.scheduling import constants as k

POLICIES = ("ours", "published", "reference", "greedy", "jsq", "fifo", "random")
PUBLISHED = {
    "lublin_256 exact bounded slowdown": 58.6,
}
"""Published values that are not in the data files. They come from RLScheduler (Zhang et al., SC 2020)."""

Report = Mapping[str, Any]


def compared(report: Report) -> dict[str, dict[str, float]]:
    """Returns the mean by figure and policy, for the figures that have a baseline or a published value to compare with."""
    found: dict[str, dict[str, float]] = {}
    for group, summary in report["summary"].items():
        words = group.split(" ")
        policy = next((word for word in words if word in POLICIES), None)
        if policy is not None and summary["mean"] is not None:
            figure = " ".join(word for word in words if word != policy)
            found.setdefault(figure, {})[policy] = summary["mean"]
    for figure, value in PUBLISHED.items():
        if figure in found:
            found[figure].setdefault("published", value)
    return {figure: values for figure, values in found.items() if "ours" in values and len(values) > 1}


def _cell(value: float | None) -> str:
    return "" if value is None else f"{value:.4g}"


def lines(reports: Sequence[Report], skipped: Mapping[str, str]) -> list[str]:
    """Returns the lines of a table that shows the targets, followed by each figure next to its baselines."""
    told = [f"{'mark':<5}{'figure':<66}{'measured':>10}{'limit':>10}"]
    for report in reports:
        for mark in report["marks"]:
            state = "" if mark["pass"] else "  MISSED"
            name = f"{report['set']}: {mark['group']}"
            told.append(f"{mark['id']:<5}{name:<66}{_cell(mark['value']):>10}{mark['limit']:>10g}{state}")
    told += ["", f"{'figure (simulated)':<60}" + "".join(f"{policy:>11}" for policy in POLICIES)]
    for report in reports:
        for figure, values in compared(report).items():
            cells = "".join(f"{_cell(values.get(policy)):>11}" for policy in POLICIES)
            told.append(f"{report['set'] + ': ' + figure:<60}{cells}")
    return told + [f"skipped {name}: {why}" for name, why in skipped.items()]


def _bars(report: Report) -> str:
    """Draws each figure as a group of bars, relative to our policy's value."""
    figures = {figure: values for figure, values in compared(report).items() if values["ours"] > 0}
    if not figures:
        return ""
    drawn = [policy for policy in POLICIES if any(policy in values for values in figures.values())]
    figure, axes = pyplot.subplots(figsize=(8, 0.6 + 0.16 * len(drawn) * len(figures)))
    for place, policy in enumerate(drawn):
        at = [row + place / (len(drawn) + 1) for row in range(len(figures))]
        times = [values.get(policy, 0) / values["ours"] for values in figures.values()]
        axes.barh(at, times, 0.9 / (len(drawn) + 1), label=policy)
    axes.set_yticks([row + 0.4 for row in range(len(figures))], list(figures), fontsize=7)
    axes.invert_yaxis()
    axes.axvline(1.0, color="#222", linewidth=0.8)
    axes.set_xlabel("times ours")
    axes.legend(fontsize=7)
    return svg(figure)


def _trade_off(report: Report) -> str:
    """Plots slowdown against the longest wait for each constant of the `ageing` benchmark, both relative to FCFS-EASY."""
    found: dict[str, dict[str, dict[str, float]]] = {}
    for group, summary in report["summary"].items():
        trace, constant, figure = group.split(" ", 2)
        if summary["mean"] is not None:
            found.setdefault(trace, {}).setdefault(constant, {})[figure] = summary["mean"]
    figure, axes = pyplot.subplots(figsize=(8, 4))
    for trace, points in found.items():
        easy = points.pop("fifo")
        at = {
            name: [point[figure] / easy[figure] for figure in ("longest wait s", "bounded slowdown")]
            for name, point in points.items()
        }
        axes.plot(*zip(*at.values(), strict=True), marker="o", markersize=3, label=trace)
        for name, place in at.items():
            serves = float(name) == k.AGEING_DURATIONS
            axes.annotate(f"{name} serves" if serves else name, place, fontsize=7, weight="bold" if serves else "normal")
            if serves:
                axes.plot(*place, marker="o", markersize=9, fillstyle="none", color="#b3261e")
    axes.set(xlabel="longest wait / FCFS-EASY's", ylabel="bounded slowdown / FCFS-EASY's")
    axes.set_title("by the constant of ageing, in mean durations", fontsize=9)
    axes.grid(True, alpha=0.3)
    axes.legend(fontsize=7)
    return svg(figure)


def page(reports: Sequence[Report], skipped: Mapping[str, str]) -> str:
    """Returns the reports as a self-contained HTML page."""
    parts = [f"<!doctype html><html lang=en><meta charset=utf-8><title>scheduling bench</title><style>{STYLE}</style>"]
    parts.append("<h1>Scheduling bench</h1><p>All results are simulated, under a clock that the bench owns.</p>")
    rows = "".join(
        f"<tr><td>{mark['id']}<td>{html.escape(report['set'] + ': ' + mark['group'])}<td>{_cell(mark['value'])}"
        f"<td>{mark['limit']:g}<td class={'ok>met' if mark['pass'] else 'miss>missed'}</tr>"
        for report in reports
        for mark in report["marks"]
    )
    parts.append(f"<table><tr><th>mark<th>figure<th>measured<th>limit<th></tr>{rows}</table>")
    for report in reports:
        box = report["machine"]
        where = f"commit {report['commit']} · constants {report['constants_sha256'][:12]} · {box['cpu']}, {box['cores']} cores"
        parts.append(f"<h2>{html.escape(report['set'])}</h2><p>{html.escape(where)}</p>")
        parts.append(_trade_off(report) if report["set"] == "ageing" else _bars(report))
    parts += [f"<p>skipped {html.escape(name)}: {html.escape(why)}</p>" for name, why in skipped.items()]
    return "\n".join([*parts, "</html>"])
