"""Renders the results as a self-contained HTML page with charts."""

from __future__ import annotations

import html
from collections.abc import Sequence

from matplotlib import pyplot

from bench.report import STYLE, svg
from bench.targets.table import Chart, Result

_COLOURS = {"met": "#14713a", "MISSED": "#b3261e", "not measured": "#777"}


def render(results: Sequence[Result], where: str) -> str:
    rows = "".join(map(_row, results))
    charts = "".join(_chart(chart) for result in results for chart in result.charts)
    return (
        f"<!doctype html><html lang=en><meta charset=utf-8><title>taskquorum's targets</title><style>{STYLE}</style>"
        f"<h1>taskquorum's targets</h1><p>{html.escape(where)}</p>"
        f"<table><tr><th>Target<th>Result<th>Verdict</tr>{rows}</table>"
        f"<h2>Results beside their targets</h2><p>A dashed line marks each target.</p>{_overview(results)}"
        f"<h2>Details</h2>{charts}</html>"
    )


def _row(result: Result) -> str:
    verdict = f'<td style="color:{_COLOURS[result.verdict]}">{result.verdict}'
    return f"<tr><td>{html.escape(result.target.title)}<td>{html.escape(result.text)}{verdict}</tr>"


def _overview(results: Sequence[Result]) -> str:
    """Draws one bar for each measured value, with a dashed line at its target."""
    measured = [(result, result.value) for result in results if result.value is not None and result.value != float("inf")]
    if not measured:
        return ""
    figure, grid = pyplot.subplots(len(measured), 1, figsize=(8, 0.9 * len(measured)), squeeze=False, layout="constrained")
    for (result, value), [axes] in zip(measured, grid, strict=True):
        target = result.target
        axes.bar_label(axes.barh([0], [value], color=_COLOURS[result.verdict]), [f"{value:,.5g}"], padding=6)
        axes.axvline(target.limit, color="black", linestyle="--")
        axes.set(yticks=[], xlim=(0, 1.15 * max(value, target.limit, 1)))
        axes.set_title(f"{target.title}: {target.figure}", loc="left", fontsize=10)
    return svg(figure)


def _chart(chart: Chart) -> str:
    bars = {label: value for label, value in chart.bars.items() if value != float("inf")}
    figure, axes = pyplot.subplots(figsize=(7, 0.6 + 0.35 * len(bars)))
    axes.bar_label(axes.barh(list(bars), list(bars.values())), fmt="{:,.1f}", padding=3)
    axes.invert_yaxis()
    axes.margins(x=0.12)
    axes.set_title(chart.title, loc="left", fontsize=10)
    return svg(figure)
