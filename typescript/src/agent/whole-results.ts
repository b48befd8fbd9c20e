// Reads results that are too large for one response.

import { path } from "../addresses.ts";
import { load } from "../blobs.ts";
import type { Request } from "../link.ts";
import type * as wire from "../wire.ts";
import type { Attempt } from "./attempt.ts";

/** Returns the result of a child or a dependency of the attempt's task, with no link in place of a leaf. */
export async function wholeResult(attempt: Attempt, taskId: string, descendantId = taskId): Promise<unknown> {
  const leaves = new Map<string, unknown>();
  for (let first: number | undefined = 0; first !== undefined;) {
    const query = { input_of: attempt.held.task_id, of: descendantId, first };
    const part: wire.ResultPart = await readResults(attempt, { method: "GET", path: path`/tasks/${taskId}/result/part`, query });
    if ("result" in part) return part.result;
    for (const [name, value] of Object.entries(part.leaves ?? {})) leaves.set(name, value);
    for (const [name, leafId] of Object.entries(part.nested ?? {})) leaves.set(name, await wholeResult(attempt, taskId, leafId));
    first = part.next;
  }
  return Object.fromEntries(leaves);
}

/** Requests results, and downloads those that are in blobs. It throws `results_too_large` before the heap is full. */
export async function readResults<Body>(attempt: Attempt, request: Request): Promise<Body> {
  const { link, call, resultRoom } = attempt;
  const response = await attempt.persist(() => link.send(call, { ...request, isSafe: true }));
  resultRoom.take(response.length);
  const text = new TextDecoder().decode(response);
  return (await attempt.persist(() => load(link, call, text, (bytes) => resultRoom.take(bytes)))) as Body;
}
