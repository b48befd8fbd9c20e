// Encodes the requests for child tasks, and writes them to the journal.

import type { Attempt } from "../agent/attempt.ts";
import type { SubmitOptions } from "../client.ts";
import { type TaskType, typeOf } from "../definitions.ts";
import { decode, encode, isRecord } from "../json.ts";
import { asRefusal, type Call, orRefusal } from "../replay/call.ts";
import { refusal } from "../replay/failures.ts";
import type { Write } from "../replay/journal.ts";
import type { Run } from "../replay/run.ts";

export type ChildFields = Omit<
  SubmitOptions,
  "id" | "dependencies" | "session" | "session_title" | "when_busy" | "idempotency_key" | "signal"
>;

export type Child<Data = unknown, Result = unknown> = ChildFields & {
  task_type: TaskType<Data, Result>;
  task_data?: NoInfer<Data>;
};

/** A copy of a child's request, which later changes to the caller's objects do not affect. */
export interface EncodedChild {
  /** The JSON of all fields except the data. */
  fields: string;
  /** The JSON of the data. */
  data: string;
}

export function encodeChild(run: Run, child: Child): EncodedChild {
  if (!isRecord(child) || typeof typeOf(child.task_type) !== "string") {
    throw refusal("invalid_option", "ctx.call needs a task_type for each child, as in { task_type: 'sum', task_data: [1, 2] }");
  }
  const { task_type, task_data = {}, ...others } = child;
  const fields = jsonOf(run, { ...others, task_type: typeOf(task_type) }, "the child's fields");
  return { fields, data: jsonOf(run, task_data, "the child's data") };
}

export function jsonOf(run: Run, value: unknown, what: string): string {
  return orRefusal(() => encode(value, what, { blobField: run.attempt.link.blobField, repairs: true }));
}

/** Returns the child in the form of the HTTP API, after moving large data into a blob. */
export async function toWire(attempt: Attempt, { fields, data }: EncodedChild): Promise<object> {
  return { ...(decode(fields) as object), task_data: await attempt.fit(data) };
}

/** Runs `send` in the background. The task is not suspended meanwhile, and an error fails it. */
export async function startSending(run: Run, send: () => Promise<void>): Promise<void> {
  run.working++;
  try {
    await send();
  } catch (error) {
    run.refuse(asRefusal(error));
  }
  run.working--;
  run.attempt.wake();
}

/** Writes a request of the call, unless the function has aborted that call. */
export async function writeRequest(run: Run, call: Call, request: Partial<Write>): Promise<void> {
  if (!run.isPending(call)) return;
  await run.journal.write({ ...call.entry, ...request, effects_in_doubt: run.keptEffects.forChild() });
}
