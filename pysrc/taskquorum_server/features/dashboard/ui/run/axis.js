// @ts-check
// The time axis of a run. Very long periods in which nothing starts or ends are shortened, so that a run that waited a day for an
// answer still shows its steps.

const FOLD_MIN_MS = 30_000;
/** A period is shortened if it is this many times as long as all shorter periods together. */
const FOLD_RATIO = 2;
/** The length of a shortened period, relative to all other periods together. */
const FOLDED_SHARE = 0.15;
export const FOLDS_SHOWN_MAX = 20;

/**
 * @typedef {object} Axis
 * @property {number} start
 * @property {number} end
 * @property {[number, number][]} folds The periods that are shortened.
 * @property {(time: number) => number} percentOf
 */

/**
 * @param {number[]} moments The times in milliseconds at which something started or ended. There must be at least one.
 * @returns {Axis}
 */
export function axisOf(moments) {
  const times = Float64Array.from(moments).sort();
  const [start, end] = [times[0], times[times.length - 1]];
  const lengths = times.map((time, index) => (index ? time - times[index - 1] : 0));
  let [shorter, foldFrom] = [0, Number.POSITIVE_INFINITY];
  for (const length of lengths.toSorted()) {
    if (shorter > 0 && length > FOLD_MIN_MS && length > FOLD_RATIO * shorter) {
      foldFrom = length;
      break;
    }
    shorter += length;
  }
  /** @type {[number, number][]} */
  const folds = [];
  for (const [index, length] of lengths.entries()) if (length >= foldFrom) folds.push([times[index - 1], times[index]]);
  const folded = shorter * Math.min(FOLDED_SHARE, 1 / folds.length);
  /** @param {number} time */
  const position = (time) =>
    folds.reduce((at, [from, to]) => at - Math.max(0, Math.min(time, to) - from) * (1 - folded / (to - from)), time - start);
  const whole = position(end) || 1;
  return { start, end, folds, percentOf: (time) => Math.max(0, Math.min(100, (100 * position(time)) / whole)) };
}

/**
 * Returns the style that places a period on the axis.
 * @param {Axis} axis
 * @param {number} start
 * @param {number} end
 */
export function placeOn(axis, start, end) {
  const left = axis.percentOf(start);
  const width = Math.max(0, axis.percentOf(end) - left);
  return { left: `${left.toFixed(2)}%`, width: `${width.toFixed(2)}%` };
}
