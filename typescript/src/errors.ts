// The errors that the SDK throws. Each message starts with the call that has failed.

import { recognizeCopies } from "./copies.ts";
import type { Problem } from "./wire.ts";

/** The base class of the SDK's errors. */
export class TaskquorumError extends Error {
  override name = "TaskquorumError";
}

/** The cluster has rejected the request, and the request had no effect. */
export class ProblemError extends TaskquorumError {
  override name = "ProblemError";
  /** The HTTP status. */
  readonly status: number;
  /** A stable code, such as `session_busy`. */
  readonly code: string;
  /** The whole response. Some codes come with further fields. */
  readonly problem: Problem & Record<string, unknown>;

  constructor(call: string, problem: Problem) {
    super(`${call}: ${problem.detail}${problem.field ? ` (at ${problem.field})` : ""}`);
    this.status = problem.status;
    this.code = problem.code;
    this.problem = { ...problem };
  }
}

/** No node has given a final response in time. */
export class UnreachableError extends TaskquorumError {
  override name = "UnreachableError";
  /** True if the request changes something, and a node may have received it. */
  readonly mayHaveApplied: boolean;

  constructor(message: string, mayHaveApplied: boolean, cause?: unknown) {
    super(message, { cause });
    this.mayHaveApplied = mayHaveApplied;
  }
}

/** A value cannot be sent as JSON without changing it, or is too large. Nothing was sent. */
export class NotJsonError extends TaskquorumError {
  override name = "NotJsonError";
}

recognizeCopies(TaskquorumError, "TaskquorumError");
recognizeCopies(ProblemError, "ProblemError");
recognizeCopies(UnreachableError, "UnreachableError");
recognizeCopies(NotJsonError, "NotJsonError");
