// Reads the results of a map from its children, page by page.

import type { Attempt } from "../agent/attempt.ts";
import { readResults, wholeResult } from "../agent/whole-results.ts";
import { refusal } from "../replay/failures.ts";
import type { Identity } from "../replay/journal.ts";
import type * as wire from "../wire.ts";
import type { MapList } from "./map-list.ts";

const PAGE_ITEMS = 5_000;

export interface MapResults {
  values: unknown[];
  /** The errors by position, in ascending order. `values` has null there. */
  errors: Map<number, wire.StepError>;
}

export async function readMap(attempt: Attempt, { name, key, n }: Identity, list: MapList): Promise<MapResults> {
  const values: unknown[] = [];
  const errors = new Map<number, wire.StepError>();
  const path = `/tasks/${attempt.held.task_id}/steps/map/results`;
  while (values.length < list.size) {
    const first = values.length;
    const body = JSON.stringify({ step: { name, key, n }, marks: list.marks(first, PAGE_ITEMS) });
    const page = await readResults<wire.MapResults>(attempt, { method: "POST", path, body });
    values.push(...page.results);
    for (const child of page.others) {
      const position = first + child.position;
      if (child.status === "completed") values[position] = await wholeResult(attempt, child.child_id);
      else errors.set(position, errorOf(child));
    }
  }
  return { values, errors };
}

function errorOf({ status, error }: wire.MapChild): wire.StepError {
  if (status === null) {
    const reason =
      "retention has deleted results of a list of children, after the task or the original of this fork had finished";
    throw refusal("result_deleted", `${reason}. Retry the task from that step`);
  }
  return { code: error?.code ?? status, message: error?.message ?? `the child task was ${status} before it returned a result` };
}
