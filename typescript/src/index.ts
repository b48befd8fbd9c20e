export { Client, type Session, type SessionItems, type SubmitOptions, type Task } from "./client.ts";
export { NotJsonError, ProblemError, TaskquorumError, UnreachableError } from "./errors.ts";
export type { TaskEvent } from "./events.ts";
export { StoredBlob } from "./json.ts";
export type { Abortable, Connection } from "./link.ts";
export type * as wire from "./wire.ts";
