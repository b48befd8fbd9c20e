// Submits tasks, follows them, and reads sessions.

import { newId, path } from "./addresses.ts";
import { download, load, offload, reference, upload } from "./blobs.ts";
import { ProblemError } from "./errors.ts";
import type { TaskEvent } from "./events.ts";
import { decode, encode, type StoredBlob } from "./json.ts";
import { type Abortable, type Call, type Connection, Link, type Query, type Request } from "./link.ts";
import type * as wire from "./wire.ts";

/** Many proxies close a request that is idle for 30 or 60 seconds. */
const WAIT_MS = 20_000;
const SETTLED: readonly string[] = ["completed", "failed", "cancelled", "skipped", "parked"];

export type Task<Result = unknown, Data = unknown> = Omit<wire.Task, "result" | "task_data"> & {
  task_data: Data;
  result?: Result | null;
};
export type SubmitOptions = Omit<wire.TaskSubmit, "task_type" | "task_data" | "parent_task_id"> & Abortable;
export type Session<State = unknown> = Omit<wire.SessionShown, "state"> & { state: State | null };
export type SessionItems<Item = unknown> = Omit<wire.SessionItems, "items" | "more"> & { items: Item[] };

/**
 * A connection to a cluster. Create one, and share it. It connects on first use, and does not need to be closed.
 *
 * Every method can throw `ProblemError` if the cluster rejects the request, and `UnreachableError` if no node responds in time.
 */
export class Client {
  readonly #link: Link;

  constructor(connection: Connection | string = {}) {
    this.#link = new Link(typeof connection === "string" ? { servers: connection } : connection);
  }

  /** Submits a task. When this returns, the task has been written to disk on a majority of the nodes. */
  async submit(type: string, data?: unknown, { signal, ...fields }: SubmitOptions = {}): Promise<wire.Submitted> {
    const call = describe("submit", type, signal);
    const tenant = fields.tenant ?? this.#link.tenant;
    const id = fields.id ?? (fields.idempotency_key === undefined ? newId() : undefined);
    const task_data = await offload(this.#link, call, data, async () => tenant);
    const task = { ...fields, id, tenant, task_type: type, task_data };
    return this.#send(call, { method: "POST", path: "/tasks/distributed", isSafe: true }, task);
  }

  /** Returns the current state of a task. */
  async get<Result = unknown, Data = unknown>(id: string, { signal }: Abortable = {}): Promise<Task<Result, Data>> {
    return this.#send(describe("get", id, signal), { method: "GET", path: path`/tasks/distributed/${id}` });
  }

  /**
   * Returns a page of tasks, newest first. The filters are the parameters of `GET /tasks/distributed`, such as `session`.
   *
   * For the next page, pass `next_cursor` as `cursor`. A page can be short or empty and still have a next one.
   */
  async list<Result = unknown, Data = unknown>(
    filters: Query = {},
    { signal }: Abortable = {},
  ): Promise<Omit<wire.TaskList, "items"> & { items: Task<Result, Data>[] }> {
    const query = { tenant: this.#link.tenant, ...filters };
    return this.#send({ name: "list()", signal }, { method: "GET", path: "/tasks/distributed", query });
  }

  /**
   * Waits until a task has finished or is parked, or has the status `until`. It keeps waiting through an outage.
   *
   * A task that has failed is returned too, so check its `status`. To limit the time, pass `signal: AbortSignal.timeout(ms)`.
   */
  async wait<Result = unknown, Data = unknown>(
    id: string,
    { until, signal }: { until?: Task["status"] } & Abortable = {},
  ): Promise<Task<Result, Data>> {
    const call = { ...describe("wait", id, signal), isPatient: true };
    const request = { method: "GET", path: path`/tasks/distributed/${id}`, query: { wait_ms: WAIT_MS, until }, waitMs: WAIT_MS };
    for (;;) {
      const sentAt = performance.now();
      const task = await this.#send<Task<Result, Data>>(call, request);
      // After an early response, the task has had the status `until`, even if it has another by now.
      const hasReached = until !== undefined && (task.status === until || performance.now() - sentAt < WAIT_MS - 50);
      if (!hasReached && !SETTLED.includes(task.status)) continue;
      return task.status === "completed" && !("result" in task)
        ? { ...task, result: await this.#result<Result>(call, id) }
        : task;
    }
  }

  /**
   * Yields a task's text, custom events, questions and waits, and finally `end`. It keeps waiting through an outage.
   *
   * `after` is the `id` of an event, or `"now"`. With `descendants`, the questions of child tasks are included.
   */
  async *follow<Result = unknown>(
    id: string,
    { after, descendants, signal }: { after?: string; descendants?: boolean } & Abortable = {},
  ): AsyncGenerator<TaskEvent<Result>, void> {
    const call = { ...describe("follow", id, signal), isPatient: true };
    for await (const message of this.#link.events(call, path`/tasks/${id}/follow`, { after, descendants })) {
      const { result_href, ...fields } = decode(message.data) as Record<string, unknown>;
      if (result_href !== undefined) fields.result = await this.#result(call, id);
      yield { ...fields, id: message.id } as TaskEvent<Result>;
      if (fields.type === "end") return;
    }
  }

  /** Answers one of a task's `questions`. `by` is the name of the person. A second answer is rejected with the status 409. */
  async answer(
    id: string,
    question: number,
    value: unknown,
    { by, signal }: { by?: string } & Abortable = {},
  ): Promise<wire.TaskState> {
    const call = describe("answer", id, signal);
    if (!Number.isInteger(question)) throw new TypeError(`${call.name}: pass the question's id as a number, and then the answer`);
    if (value === undefined) throw new TypeError(`${call.name}: the answer is missing. Pass it after the question's id`);
    const request = { method: "POST", path: path`/tasks/${id}/input`, query: { question, by: by || undefined } };
    return this.#send(call, { ...request, isSafe: true, conflictsWithItself: true }, value);
  }

  /** Adds a signal to a task's queue. Sending again with the same `idempotency_key` adds nothing. */
  async sendSignal(
    id: string,
    name: string,
    value: unknown = null,
    { idempotency_key = newId(), signal }: { idempotency_key?: string } & Abortable = {},
  ): Promise<wire.TaskState> {
    const call = describe("sendSignal", id, signal);
    if (/[^ -~]/.test(idempotency_key)) throw new TypeError(`${call.name}: the key must be ASCII. Use encodeURIComponent()`);
    const headers = { "Idempotency-Key": idempotency_key };
    const request = { method: "POST", path: path`/tasks/${id}/signals/${name}`, headers, isSafe: true };
    return this.#send(call, request, value);
  }

  /** Cancels a task and its children. */
  async cancel(id: string, { signal, ...fields }: wire.CancelBody & Abortable = {}): Promise<wire.TaskState> {
    return this.#send(describe("cancel", id, signal), { method: "POST", path: path`/tasks/${id}/cancel`, isSafe: true }, fields);
  }

  /** Runs a failed or parked task again, with its recorded steps. After a lost response, this call is not repeated. */
  async retry(id: string, { signal, ...fields }: wire.RetryBody & Abortable = {}): Promise<wire.Retried> {
    const call = describe("retry", id, signal);
    const task_data = await offload(this.#link, call, fields.task_data, async () => (await this.get(id, { signal })).tenant);
    return this.#send(call, { method: "POST", path: path`/tasks/${id}/retry` }, { ...fields, task_data });
  }

  /** Returns a session with its state and its `current_turn`, or `undefined` if it has had no turn or has been deleted. */
  async session<State = unknown>(name: string, { signal }: Abortable = {}): Promise<Session<State> | undefined> {
    return this.#readSession(describe("session", name, signal), path`/sessions/${name}`, {});
  }

  /** Returns a session's items, oldest first: the `last` ones, or those `after` an earlier `last_number`. */
  async sessionItems<Item = unknown>(
    name: string,
    { last, after = 0, signal }: { last?: number; after?: number } & Abortable = {},
  ): Promise<SessionItems<Item>> {
    const [call, itemsPath] = [describe("sessionItems", name, signal), path`/sessions/${name}/items`];
    let found: SessionItems<Item> | undefined;
    for (;;) {
      const query = found === undefined ? { after, last } : { after: found.last_number };
      const page = await this.#readSession<wire.SessionItems>(call, itemsPath, query);
      if (page === undefined) return { items: [], last_number: 0, dropped: 0 };
      if (found && (page.dropped !== found.dropped || page.last_number - page.items.length !== found.last_number)) {
        found = undefined; // A turn has removed items since the previous page.
        continue;
      }
      found ??= { items: [], last_number: page.last_number - page.items.length, dropped: page.dropped };
      const items = page.items.slice(0, (last ?? Infinity) - found.items.length) as Item[];
      found.items.push(...items);
      found.last_number += items.length;
      if (!page.more || found.items.length === last) return found;
    }
  }

  /** Stores bytes, and returns a reference for a task's data. */
  async uploadBlob(bytes: Uint8Array, { signal }: Abortable = {}): Promise<StoredBlob> {
    if (!(bytes instanceof Uint8Array)) throw new TypeError("uploadBlob(): pass a Uint8Array or a Buffer");
    return upload(this.#link, { name: "uploadBlob()", signal }, new Uint8Array(bytes));
  }

  /** Returns the bytes of a blob. */
  async downloadBlob(blob: StoredBlob, { signal }: Abortable = {}): Promise<Uint8Array<ArrayBuffer>> {
    return download(this.#link, describe("downloadBlob", blob.sha256, signal), blob);
  }

  /**
   * Calls any other route of the HTTP API, such as `request("GET", "/inbox")`. Encode the names in `route` yourself.
   *
   * After a lost response, only a GET is sent again.
   */
  async request<Body = unknown>(
    method: string,
    route: `/${string}`,
    { query, body, signal }: { query?: Query; body?: unknown } & Abortable = {},
  ): Promise<Body> {
    const request = { method: method.toUpperCase(), path: route, query, waitMs: Number(query?.wait_ms) || 0 };
    return this.#send(describe("request", `${method} ${route}`, signal), request, body);
  }

  async #send<Body>(call: Call, request: Request, value?: unknown): Promise<Body> {
    const link = this.#link;
    const body =
      value === undefined ? value : encode(value, `${call.name}: the value`, (blob) => reference(blob, link.blobField));
    const text = new TextDecoder().decode(await link.send(call, { ...request, body }));
    return (await load(link, call, text || "null")) as Body;
  }

  #result<Result>(call: Call, id: string): Promise<Result> {
    return this.#send(call, { method: "GET", path: path`/tasks/${id}/result` });
  }

  async #readSession<Body>(call: Call, route: string, query: Query): Promise<Body | undefined> {
    try {
      return await this.#send(call, { method: "GET", path: route, query: { ...query, tenant: this.#link.tenant } });
    } catch (error) {
      if (error instanceof ProblemError && error.status === 404 && error.problem.field === "id") return undefined;
      throw error;
    }
  }
}

function describe(method: string, subject: string, signal: AbortSignal | undefined): Call {
  return { name: `${method}(${JSON.stringify(String(subject).slice(0, 100))})`, signal };
}
