// The errors of tasks and steps, and the form in which they are recorded.

import { recognizeCopies } from "../copies.ts";
import { isRecord } from "../json.ts";
import type * as wire from "../wire.ts";
import { cut, maskOf, type Parts, partsOf, restoreParts } from "./error-parts.ts";
import type { Mask } from "./secrets.ts";

/** The prefix of the error code for an exception from a step's function. Such an error may not recur, so it can be retried. */
const RAISED = "raised:";
const TRACEBACK_CHARACTERS_MAX = 2_000;

/** Throw this to fail a step or a task with your own code. With `retryable: false`, it is not tried again. */
export class TaskFailed extends Error {
  override name = "TaskFailed";
  readonly code: string;
  readonly retryable: boolean;
  /** The minimum time to wait before the next try. If the normal backoff is longer, the backoff is used. */
  readonly retryAfterMs: number | undefined;

  constructor(code: string, message = code, options: { retryable?: boolean; retryAfterMs?: number; cause?: unknown } = {}) {
    super(message, "cause" in options ? { cause: options.cause } : {});
    this.code = code;
    this.retryable = options.retryable ?? true;
    this.retryAfterMs = options.retryAfterMs;
  }
}

/** The reason with which pending calls are rejected when the task is cancelled. */
export class TaskCancelled extends TaskFailed {
  override name = "TaskCancelled";

  constructor() {
    super("cancelled", "the task was cancelled", { retryable: false });
  }
}

/**
 * The error of a step, an effect, a child or a question. The first attempt gets this class too, so that `instanceof` cannot differ
 * in a replay. It has the `name`, `message`, `code`, `status`, `cause` and plain fields of the original error.
 */
export class StepError extends TaskFailed {
  /** The original's `code` as a string, such as "11000" for that number, or else its name. */
  declare readonly code: string;
  /** The `status` or `statusCode` of the original, or else of its `response`. */
  readonly status: number | undefined;

  constructor({ code, message = "", details }: wire.StepError) {
    super(code.startsWith(RAISED) ? code.slice(RAISED.length) : code, message, { retryable: code.startsWith(RAISED) });
    const { name = "StepError", status, traceback } = isRecord(details) ? details : {};
    this.name = String(name);
    if (typeof traceback === "string") this.stack = traceback;
    const parts: Parts = isRecord(details) ? details : {};
    if (typeof parts.fields?.code === "number") this.code = String(parts.fields.code);
    restoreParts(this, parts);
    this.status = typeof status === "number" ? status : undefined;
  }
}

/**
 * The error of an awaited graph that was refused or has failed, so that another plan could succeed. `message` describes the faults
 * or the root cause in words that a model can use. The code is `plan_refused` if nothing has run.
 */
export class GraphFailed extends StepError {
  override name = "GraphFailed";
  /** The faults of a refused graph. */
  readonly faults: readonly string[];
  /** The task that has failed by itself, if there is one. */
  override readonly cause: Pick<wire.Cause, "task_id" | "name" | "task_type" | "code" | "message"> | undefined;
  /** The ids of the graph's completed tasks, by name. The tasks of the next graph can have them as `dependencies`. */
  readonly completed: Readonly<Record<string, string>>;

  constructor({ code, message, details }: wire.StepError) {
    super({ code, message });
    const { faults = [], cause, completed = {} } = details as Partial<GraphFailed>;
    this.faults = faults;
    this.cause = cause ?? undefined;
    this.completed = completed;
  }
}

/** Returns the error that a call with this recorded error throws. */
export function thrownFor(error: wire.StepError): StepError {
  const isOfGraph = isRecord(error.details) && "completed" in error.details;
  return isOfGraph ? new GraphFailed(error) : new StepError(error);
}

/** An error of the SDK itself. */
class Refusal extends TaskFailed {}

export function refusal(code: string, message: string): TaskFailed {
  return new Refusal(code, message, { retryable: false });
}

/** Returns whether the program has thrown the error to state that its work has failed for good. */
export function isVerdict(error: unknown): boolean {
  return error instanceof TaskFailed && !error.retryable && !(error instanceof Refusal);
}

export function isRetryable({ code }: wire.StepError): boolean {
  return code.startsWith(RAISED);
}

export function recordOf(thrown: unknown): wire.StepError {
  const { code, message, retryable, ...details } = describe(thrown);
  return { code: retryable ? RAISED + code : code, message, details };
}

interface Described extends Parts {
  code: string;
  message: string;
  retryable: boolean;
  name: string;
  status?: number;
  traceback?: string;
}

/** Describes any thrown value. Texts are shortened to fit the cluster's limits, and this process's secrets are masked. */
export function describe(thrown: unknown): Described {
  try {
    const error = isRecord(thrown) ? thrown : { message: String(thrown) };
    const name = (typeof error.name === "string" && cut(error.name, 60)) || "Error";
    const status = error.status ?? error.statusCode ?? responseStatusOf(error);
    const mask = maskOf(error);
    const parts = partsOf(error, mask);
    return {
      ...parts,
      code: (typeof error.code === "string" && cut(error.code, 60)) || name,
      message: cut(mask(String(error.message ?? JSON.stringify(error))), 1_000),
      retryable: !(thrown instanceof TaskFailed) || thrown.retryable,
      name,
      status: Number.isInteger(status) ? Number(status) : undefined,
      traceback: tracebackOf(error.stack, parts, mask),
    };
  } catch {
    return { code: "Error", message: "the thrown value cannot be shown as text", retryable: true, name: "Error" };
  }
}

/** got and ky have the status only in the error's `response`, which is not recorded because it is not plain data. */
function responseStatusOf(error: Record<string, unknown>): unknown {
  try {
    const { response } = error;
    return isRecord(response) ? (response.status ?? response.statusCode) : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the stack with a line for each cause. A replayed error's stack has those lines already. */
function tracebackOf(stack: unknown, { causes = [] }: Parts, mask: Mask): string | undefined {
  if (typeof stack !== "string") return undefined;
  const lines = causes.map(({ name, message }) => `Caused by: ${name}: ${message}`).filter((line) => !stack.includes(line));
  const ending = cut(lines.map((line) => `\n${line}`).join(""), TRACEBACK_CHARACTERS_MAX / 2);
  return cut(mask(stack), TRACEBACK_CHARACTERS_MAX - ending.length) + ending;
}

recognizeCopies(TaskFailed, "TaskFailed");
recognizeCopies(TaskCancelled, "TaskCancelled");
recognizeCopies(StepError, "StepError");
recognizeCopies(GraphFailed, "GraphFailed");
recognizeCopies(Refusal, "Refusal");
