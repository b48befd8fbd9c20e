// Awaits one child task, which has a journal entry of its own.

import { typeOf } from "../definitions.ts";
import type { CallOptions } from "../replay/call.ts";
import type { Run } from "../replay/run.ts";
import { type Child, encodeChild, startSending, toWire, writeRequest } from "./requests.ts";

export function callTask(run: Run, child: Child, options: CallOptions, encoded = encodeChild(run, child)): Promise<unknown> {
  return run.call("child", typeOf(child.task_type), { match: child.task_data, ...options }, (call) => {
    void startSending(run, async () => writeRequest(run, call, { task: await toWire(run.attempt, encoded) }));
  });
}
