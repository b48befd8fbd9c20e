export { Client, type SubmitOptions, type Submitted, type Task } from "./client.ts";
export { defineTask, type Schema, type TaskDefinition, type TaskId } from "./definitions.ts";
export type { BudgetOptions, Budgets, Documents, Limits, Schedules } from "./documents.ts";
export { NotJsonError, ProblemError, TaskquorumError, UnreachableError } from "./errors.ts";
export type { TaskEvent } from "./events.ts";
export { StoredBlob } from "./json.ts";
export type { Abortable, Connection } from "./link.ts";
export type { Session, SessionItems } from "./sessions.ts";
export type * as wire from "./wire.ts";
