// @ts-check
// Splits a long text into blocks. The time that a browser needs to lay out one paragraph grows with the square of its length, so
// a model response of 1 MB would freeze the page for a minute. The stylesheet also skips the layout of blocks that are off screen.

/** A text up to this length is drawn in one piece. */
export const WHOLE_LENGTH_MAX = 32_000;
const BLOCK_LENGTH_MAX = 8_000;

/**
 * Returns blocks that together equal the text. A block ends after a line break if possible, and otherwise after a space.
 * @param {string} text
 */
export function blocksOf(text) {
  const blocks = [];
  for (let start = 0; start < text.length;) {
    const longest = text.slice(start, start + BLOCK_LENGTH_MAX);
    const block = start + longest.length === text.length ? longest : longest.slice(0, breakIn(longest));
    blocks.push(block);
    start += block.length;
  }
  return blocks;
}

/**
 * Returns the best position in the second half of a block at which to end it.
 * @param {string} block
 */
function breakIn(block) {
  const afterSeparator = ["\n", " "].map((separator) => block.lastIndexOf(separator) + 1).find((end) => end > block.length / 2);
  // The two halves of a surrogate pair must stay together.
  return afterSeparator ?? block.length - (/[\uD800-\uDBFF]$/.test(block) ? 1 : 0);
}
