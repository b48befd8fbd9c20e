// Keeps the results that a task reads from exhausting the heap, which would end the process with all its other tasks.

import { getHeapStatistics } from "node:v8";
import { refusal } from "../replay/failures.ts";

const UNCHECKED_BYTES = 8 << 20;
/** The part of the heap that stays free for the task function and the agent's other tasks. */
const SPARE_BYTES = 32 << 20;
/** JSON is read whole and then decoded, which takes about this many times its size. */
const GROWTH = 4;
/** By default, the rest of the heap's limit is for new objects, and cannot hold results that last. */
const OLD_SPACE_SHARE = 0.9;

/** Counts the JSON of the results that one attempt reads. */
export class ResultRoom {
  #usedBytes = 0;

  /** Throws unless JSON of this size can be decoded. */
  take(bytes: number): void {
    const readMiB = Math.floor(this.#usedBytes / 2 ** 20);
    this.#usedBytes += bytes;
    if (this.#usedBytes <= UNCHECKED_BYTES) return;
    const freeBytes = oldSpaceLimitBytes() - getHeapStatistics().used_heap_size;
    if (freeBytes >= SPARE_BYTES + GROWTH * bytes) return;
    throw refusal(
      "results_too_large",
      `the results do not fit into this agent's heap, which is full after ${readMiB} MiB of them. They are kept, so retry the ` +
        "task on an agent with a larger --max-old-space-size. To need less, let the tasks return blobs or summaries",
    );
  }
}

/** Node.js reports only the limit of the whole heap, which can be several times a small `--max-old-space-size`. */
function oldSpaceLimitBytes(): number {
  const flags = [process.env.NODE_OPTIONS, ...process.execArgv].join(" ");
  const mebibytes = [...flags.matchAll(/--max[-_]old[-_]space[-_]size=(\d+)/g)].at(-1)?.[1];
  return Number(mebibytes) * 2 ** 20 || OLD_SPACE_SHARE * getHeapStatistics().heap_size_limit;
}
