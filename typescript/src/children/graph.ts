// Awaits a graph, which has one journal entry.

import { typeOf } from "../definitions.ts";
import { decode, isRecord } from "../json.ts";
import type { CallOptions } from "../replay/call.ts";
import type { Run } from "../replay/run.ts";
import type * as wire from "../wire.ts";
import { type Child, encodeChild, jsonOf, startSending, toWire, writeRequest } from "./requests.ts";

const ENTRY_NAME = "graph";

type Member = Child & Pick<wire.TaskSubmit, "dependencies">;

export type Graph = Omit<wire.DagSubmit, "tasks" | "id" | "idempotency_key" | "parent_task_id"> & { tasks: readonly Member[] };

export function isGraph(value: unknown): value is Graph {
  return isRecord(value) && Array.isArray(value.tasks);
}

export function callGraph(run: Run, { tasks, ...others }: Graph, options: CallOptions): Promise<unknown> {
  const members = tasks.map((task) => encodeChild(run, task));
  const fields = decode(jsonOf(run, others, "the graph's fields")) as object;
  const match = [tasks.map(identityOf), others.join];
  return run.call("child", ENTRY_NAME, { match, ...options }, (call) => {
    void startSending(run, async () => {
      const requests = await Array.fromAsync(members, (member) => toWire(run.attempt, member));
      await writeRequest(run, call, { graph: { ...fields, tasks: requests } });
    });
  });
}

/** Leaves out the options, such as `retry`, which a deploy may change. */
function identityOf({ name, task_type, task_data, dependencies, consumes, produces }: Member): object {
  return { name, task_type: typeOf(task_type), task_data, dependencies, consumes, produces };
}
