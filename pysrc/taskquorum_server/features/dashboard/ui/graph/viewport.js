// @ts-check
// A scrollable frame around an SVG drawing, which users zoom and pan with buttons, the keyboard or the mouse.

import { h } from "../dom.js";
import { button } from "../parts.js";
import { redraw } from "../route.js";

const ZOOM_STEP = 1.25;
const ZOOM_MIN = 0.1;
const ZOOM_MAX = 3;
/** Below this scale, labels are too small to read. */
const ZOOM_READABLE = 0.7;
/** The frame's height as a share of the window's height. graph.css has the same value. */
const HEIGHT_SHARE = 0.65;
const BORDER_PX = 4;

export class Viewport {
  #zoom = 1;
  #width = 1;
  #height = 1;
  #isPlaced = false;

  get #frame() {
    return /** @type {HTMLElement} */ (document.querySelector(".graph"));
  }

  /** The largest scale, up to 100 %, at which the whole drawing is visible. */
  get #fitting() {
    const across = (this.#frame.offsetWidth - BORDER_PX) / this.#width;
    return Math.min(1, across, (window.innerHeight * HEIGHT_SHARE - BORDER_PX) / this.#height);
  }

  /**
   * Changes the scale, and keeps the point of the frame at `x`, `y` in place.
   * @param {number} zoom
   */
  #zoomTo(zoom, x = this.#frame.clientWidth / 2, y = this.#frame.clientHeight / 2) {
    const frame = this.#frame;
    const limited = Math.min(ZOOM_MAX, Math.max(zoom, Math.min(ZOOM_MIN, this.#fitting)));
    const factor = limited / this.#zoom;
    const [left, top] = [(frame.scrollLeft + x) * factor - x, (frame.scrollTop + y) * factor - y];
    this.#zoom = limited;
    // The drawing needs its new size before the frame can scroll to the new position.
    frame.firstElementChild?.setAttribute("width", String(this.#width * limited));
    frame.firstElementChild?.setAttribute("height", String(this.#height * limited));
    frame.scrollTo(left, top);
    redraw();
  }

  #zoomIn = () => this.#zoomTo(this.#zoom * ZOOM_STEP);
  #zoomOut = () => this.#zoomTo(this.#zoom / ZOOM_STEP);
  #fit = () => this.#zoomTo(this.#fitting);

  /** Chooses the first scale. Call it after each draw. */
  place() {
    if (this.#isPlaced) return;
    this.#isPlaced = true;
    if (this.#fitting >= ZOOM_READABLE) this.#fit();
  }

  /**
   * Scrolls a point of the drawing to the middle of the frame, at a readable scale.
   * @param {number} x
   * @param {number} y
   */
  reveal(x, y) {
    if (this.#zoom < ZOOM_READABLE) this.#zoomTo(1);
    const frame = this.#frame;
    frame.scrollTo(x * this.#zoom - frame.clientWidth / 2, y * this.#zoom - frame.clientHeight / 2);
  }

  controls() {
    return h(
      "span.tools",
      { role: "group", "aria-label": "Zoom" },
      button("−", this.#zoomOut, { "aria-label": "Zoom out", title: "Zoom out (-)" }),
      h("span.zoom.num", null, `${Math.max(1, Math.round(this.#zoom * 100))} %`),
      button("+", this.#zoomIn, { "aria-label": "Zoom in", title: "Zoom in (+)" }),
      button("Fit", this.#fit, { title: "Show the whole graph (0)" }),
    );
  }

  /**
   * @param {{width: number, height: number}} size The size of the drawing at 100 %.
   * @param {unknown[]} content
   */
  draw({ width, height }, content) {
    [this.#width, this.#height] = [width, height];
    /** @type {Record<string, () => void>} */
    const keys = { "+": this.#zoomIn, "=": this.#zoomIn, "-": this.#zoomOut, 0: this.#fit };
    return h(
      "div.scroll.graph",
      {
        key: "picture",
        tabindex: 0,
        role: "region",
        "aria-label": "The graph, from left to right",
        onkeydown: (/** @type {KeyboardEvent} */ event) => {
          if (!event.ctrlKey && !event.metaKey) keys[event.key]?.();
        },
        onwheel: (/** @type {WheelEvent} */ event) => {
          if (!event.ctrlKey && !event.metaKey) return;
          event.preventDefault();
          const { left, top } = this.#frame.getBoundingClientRect();
          this.#zoomTo(this.#zoom * ZOOM_STEP ** (-event.deltaY / 100), event.clientX - left, event.clientY - top);
        },
        onpointermove: (/** @type {PointerEvent} */ event) => {
          const isDrag = event.pointerType === "mouse" && event.buttons === 1 && event.target instanceof SVGElement;
          if (isDrag) this.#frame.scrollBy(-event.movementX, -event.movementY);
        },
      },
      h("svg", { width: width * this.#zoom, height: height * this.#zoom, viewBox: `0 0 ${width} ${height}` }, content),
    );
  }
}
