// The events of `Client.follow`. Later releases may add types, so ignore those that you do not know.

import type { Task, TaskError } from "./wire.ts";

interface Output {
  /** The step that has emitted the output. It is empty outside steps. */
  step: string;
  attempt: number;
}

export type TaskEvent<Result = unknown> = {
  /** The position after this event. Pass it as `after` to continue from here. */
  id: string;
} & (
  | ({ type: "text"; text: string } & Output)
  | ({ type: "custom"; kind: string; value: unknown } & Output)
  | ({ type: "discard" } & Output)
  | { type: "gap"; dropped: number | null; attempt: number }
  | {
      type: "question";
      question: number;
      name: string;
      prompt: string;
      schema: unknown;
      signal: string | null;
      asked_at: string;
      deadline: string | null;
      /** The id of the task that asked the question. Set if `follow` was called with `descendants`. */
      task_id?: string;
      /** Set if `follow` was called with `descendants`. The matching `answered` event has the same `key`. */
      key?: number;
    }
  | { type: "answered"; question: number | null; key?: number }
  | { type: "waiting"; reason: string; detail: string; name: string | null; step: string; until: string | null }
  | { type: "running" }
  | {
      type: "end";
      status: Task["status"];
      result: Result | null;
      error: TaskError | null;
      cost: Record<string, number>;
      currency: string;
    }
);
