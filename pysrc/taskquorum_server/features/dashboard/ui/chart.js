// Line charts of what the stream has told: drawn anew with every message, with one pointer for all of them.

import { h } from "./dom.js";
import { clock } from "./format.js";
import { live, now } from "./live.js";

const WIDTH = 600;
const HEIGHT = 120;
const SPAN_MIN_MS = 60_000;
const SPAN_MAX_MS = 300_000;

let pointed = null; // Where the reader points, 0..1 of the time shown; the same in every chart.

function point(event) {
  const box = event.currentTarget.getBoundingClientRect();
  pointed = event.type === "pointerleave" ? null : (event.clientX - box.left) / box.width;
  document.dispatchEvent(new Event("redraw"));
}

/** The smallest of 1, 2, 5, 10, 20 … that is not below a value. */
function scale(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1e-9)));
  return [1, 2, 5, 10].map((step) => step * power).find((top) => top >= value * 0.9999) ?? 10 * power;
}

function path(points, start, span, top) {
  let drawn = "";
  let open = false;
  for (const [at, value] of points) {
    if (value === null) {
      open = false;
      continue;
    }
    const x = (((at - start) / span) * WIDTH).toFixed(1);
    const y = (HEIGHT - (value / top) * HEIGHT).toFixed(1);
    // A value between two gaps is a line without length, which its round ends make a dot.
    drawn += open ? `L${x} ${y}` : `M${x} ${y}h0`;
    open = true;
  }
  return drawn;
}

/** A figure: `lines` are {name, column, tone}, `format` writes a value, `floor` is the least top of the scale. */
export function chart({ title, note, lines, format, floor }) {
  const end = now();
  const begun = live.rows[0]?.[0] ?? end;
  const span = Math.min(SPAN_MAX_MS, Math.max(SPAN_MIN_MS, end - begun));
  const start = end - span;
  const rows = live.rows.filter((row) => row[0] >= start);
  const series = lines.map((line) => {
    const column = live.columns.indexOf(line.column);
    return { ...line, points: rows.map((row) => [row[0], row[column]]) };
  });
  const top = scale(Math.max(floor, ...series.flatMap((line) => line.points.map((one) => one[1] ?? 0))));
  const at = pointed === null ? rows.length - 1 : rows.findLastIndex((row) => row[0] <= start + pointed * span);
  const shown = (line) => format(line.points[at]?.[1] ?? null);
  const legend = series.map((line) => h("span.key", { class: line.tone }, line.name, " ", h("b.num", null, shown(line))));
  return h(
    "figure.chart",
    { key: title },
    h("figcaption", null, h("h3", null, title), h("span.legend", null, legend)),
    h(
      "div.plot",
      null,
      h("span.top.num", null, format(top)),
      h(
        "svg",
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: "none",
          role: "img",
          "aria-label": `${title}: ${series.map((line) => `${line.name} ${shown(line)}`).join(", ")}`,
          onpointermove: point,
          onpointerleave: point,
        },
        [0, 0.5, 1].map((share) => h("line.grid", { x1: 0, x2: WIDTH, y1: HEIGHT * share, y2: HEIGHT * share })),
        series.map((line) => h("path", { class: line.tone, d: path(line.points, start, span, top) })),
        pointed !== null && h("line.pointer", { x1: pointed * WIDTH, x2: pointed * WIDTH, y1: 0, y2: HEIGHT }),
      ),
      h("span.from.num", null, clock(start)),
      h("span.to.num", null, pointed === null || at < 0 ? clock(end) : clock(rows[at][0])),
    ),
    note && h("p.note", null, note),
  );
}

export const THROUGHPUT = {
  title: "Throughput",
  format: (value) => (value === null ? "–" : `${value >= 100 ? Math.round(value).toLocaleString("en-GB") : value}/s`),
  floor: 5,
  lines: [
    { name: "submitted", column: "submitted_per_s", tone: "second" },
    { name: "finished", column: "ended_per_s", tone: "first" },
  ],
};
