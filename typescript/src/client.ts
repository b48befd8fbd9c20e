// Submits tasks, follows them, and reads and changes sessions.

import { newId, path } from "./addresses.ts";
import { download, exchange, fit, INLINE_BYTES_MAX, upload } from "./blobs.ts";
import { type TaskId, type TaskType, typeOf } from "./definitions.ts";
import { Budgets, Documents, Schedules } from "./documents.ts";
import type { TaskEvent } from "./events.ts";
import { decode, encode, Raw, type StoredBlob } from "./json.ts";
import { type Abortable, type Call, type Connection, Link, type Query, type Request } from "./link.ts";
import { MergedSubmits } from "./merging.ts";
import { LongPolls, WAIT_MS } from "./polls.ts";
import { readChanged, readItems, readSession, type Session, type SessionItems } from "./sessions.ts";
import { traceHeaders } from "./telemetry.ts";
import type * as wire from "./wire.ts";

const KEEP_ALIVE_MS = 15_000;
const SETTLED: readonly string[] = ["completed", "failed", "cancelled", "skipped", "parked"];

export type Task<Result = unknown, Data = unknown> = Omit<wire.Task, "result" | "task_data" | "questions"> & {
  task_data: Data;
  result?: Result | null;
  /** The open questions and waits for signals, oldest first. */
  questions?: (wire.Question & { id: number })[];
};
export type Submitted<Result = unknown> = wire.Submitted & { id: unknown extends Result ? string : TaskId<Result> };
type Moments = { not_before?: string | Date; deadline?: string | Date };
export type SubmitOptions = Omit<wire.TaskSubmit, "task_type" | "task_data" | "parent_task_id" | keyof Moments> &
  Moments &
  Abortable;

/**
 * A connection to a cluster. Create one, and share it. It connects on first use, and does not need to be closed.
 *
 * Every method can throw `ProblemError` if the cluster rejects the request, and `UnreachableError` if no node responds in time.
 */
export class Client {
  /** Creates, reads and deletes budgets. */
  readonly budgets: Budgets;
  /** Creates, reads and deletes quotas. */
  readonly quotas: Documents<wire.QuotaPut, wire.QuotaShown>;
  /** Creates, reads and deletes schedules. */
  readonly schedules: Schedules;
  readonly #link: Link;
  readonly #longPolls: LongPolls;
  readonly #submits: MergedSubmits;

  constructor(connection: Connection | string = {}) {
    this.#link = new Link(typeof connection === "string" ? { servers: connection } : connection);
    this.#longPolls = new LongPolls(this.#link);
    this.#submits = new MergedSubmits(this.#link);
    this.budgets = new Budgets(this.#link, "budgets");
    this.quotas = new Documents(this.#link, "quotas");
    this.schedules = new Schedules(this.#link, "schedules");
  }

  /** Submits a task. When this returns, the task has been written to disk on a majority of the nodes. */
  async submit<Data, Result>(
    kind: TaskType<Data, Result>,
    data?: NoInfer<Data>,
    { signal, ...fields }: SubmitOptions = {},
  ): Promise<Submitted<Result>> {
    const [type, tenant] = [typeOf(kind), fields.tenant ?? this.#link.tenant];
    const call = { ...describe("submit", type, signal), tenant };
    const id = fields.id ?? (fields.idempotency_key === undefined ? newId() : undefined);
    const task_data = data === undefined ? data : await fit(this.#link, call, encode(data, `${call.name}: the data`, this.#link));
    const task = { ...fields, id, tenant, task_type: type, task_data };
    const [text, headers] = [encode(task, `${call.name}: the value`, this.#link), traceHeaders()];
    const request = { method: "POST", path: "/tasks/distributed", headers, isSafe: true };
    const alone = () => this.#send<wire.Submitted>(call, request, new Raw(text));
    // A traced submit needs a request of its own for its headers.
    const mayMerge = id !== undefined && headers.traceparent === undefined;
    return (await (mayMerge ? this.#submits.submit(text, signal, alone) : alone())) as Submitted<Result>;
  }

  /** Returns the current state of a task. */
  async get<Result = unknown, Data = unknown>(id: TaskId<Result>, { signal }: Abortable = {}): Promise<Task<Result, Data>> {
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
    // Reject a filter that is null or undefined. Ignoring `session: undefined` would return the tasks of all users.
    const [missing] = Object.entries(filters).find(([name, value]) => name !== "cursor" && (value ?? null) === null) ?? [];
    if (missing) throw new TypeError(`list(): the filter ${missing} has no value. Give it one, or leave it out`);
    const query = { tenant: this.#link.tenant, ...filters };
    return this.#send({ name: "list()", signal }, { method: "GET", path: "/tasks/distributed", query });
  }

  /**
   * Waits until a task has finished or is parked, or has the status `until`. It keeps waiting through an outage.
   *
   * A task that has failed is returned too, so check its `status`. To limit the time, pass `signal: AbortSignal.timeout(ms)`.
   */
  async wait<Result = unknown, Data = unknown>(
    id: TaskId<Result>,
    { until, signal }: { until?: Task["status"] } & Abortable = {},
  ): Promise<Task<Result, Data>> {
    const call = { ...describe("wait", id, signal), isPatient: true };
    const read = async (waitMs: number, settled?: object) => {
      if (settled !== undefined) return { task: settled as Task<Result, Data>, hasReached: false };
      const request = { method: "GET", path: path`/tasks/distributed/${id}`, query: { wait_ms: waitMs, until }, waitMs };
      const sentAt = performance.now();
      const task = await this.#send<Task<Result, Data>>(call, request);
      // The node responds before `waitMs` has passed if the task reaches `until`. The status may have changed again since then,
      // so an early response also counts as reaching `until`.
      const hasReached = until !== undefined && (task.status === until || performance.now() - sentAt < waitMs - 50);
      return { task, hasReached };
    };
    for (let isFirst = true; ; isFirst = false) {
      const { task, hasReached } = await this.#longPolls.turn({ id, until, signal, isFirst }, read);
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
    id: TaskId<Result>,
    { after, descendants, signal }: { after?: string; descendants?: boolean } & Abortable = {},
  ): AsyncGenerator<TaskEvent<Result>, void> {
    const call = { ...describe("follow", id, signal), isPatient: true };
    const headers: Record<string, string> = { Accept: "text/event-stream" };
    const request = {
      method: "GET",
      path: path`/tasks/${id}/follow`,
      query: { after, descendants },
      headers,
      waitMs: KEEP_ALIVE_MS,
    };
    let message: { id?: string; data?: string } = {};
    for await (const line of this.#link.lines(call, () => request)) {
      if (line?.startsWith("id: ")) message.id = line.slice(4);
      if (line?.startsWith("data: ")) message.data = line.slice(6);
      if (line) continue;
      // The server sends errors as messages without an id. Skip them, because reconnecting reports the same error through HTTP.
      const { id: position, data } = line === "" ? message : {};
      message = {};
      if (position) headers["Last-Event-ID"] = position;
      if (!position || !data) continue;
      const { result_href, ...fields } = decode(data) as Record<string, unknown>;
      if (result_href !== undefined) fields.result = await this.#result(call, id);
      yield { ...fields, id: position } as TaskEvent<Result>;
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

  /**
   * Runs a failed or parked task again, reusing its recorded steps. If the response is lost, the client does not resend the
   * request.
   */
  async retry(id: string, { signal, ...fields }: wire.RetryBody & Abortable = {}): Promise<wire.Retried> {
    const call = describe("retry", id, signal);
    const json = fields.task_data === undefined ? undefined : encode(fields.task_data, `${call.name}: the data`, this.#link);
    if (json !== undefined && json.length * 3 > INLINE_BYTES_MAX) call.tenant = (await this.get(id, { signal })).tenant;
    const task_data = json && (await fit(this.#link, call, json));
    return this.#send(call, { method: "POST", path: path`/tasks/${id}/retry` }, { ...fields, task_data });
  }

  /** Returns what a task has cost so far: `own` for itself, and `total` with its children. Money is in millionths. */
  async cost(id: string, { signal }: Abortable = {}): Promise<wire.TaskCost> {
    return this.#send(describe("cost", id, signal), { method: "GET", path: path`/tasks/${id}/cost` });
  }

  /** Returns a session with its state and its `current_turn`, or `undefined` if it does not exist. */
  async session<State = unknown>(name: string, { signal }: Abortable = {}): Promise<Session<State> | undefined> {
    return readSession(this.#link, describe("session", name, signal), name);
  }

  /**
   * Returns a session's items, oldest first. Pass `last` to get only that many of the newest items. To get the items added since
   * an earlier call, pass that call's `last_number` as `after`. To page back, pass the number of its first item as `before`.
   */
  async sessionItems<Item = unknown>(
    name: string,
    { signal, ...selection }: { last?: number; after?: number; before?: number } & Abortable = {},
  ): Promise<SessionItems<Item>> {
    return readItems(this.#link, describe("sessionItems", name, signal), name, selection);
  }

  /**
   * Returns a page of the sessions whose names start with `prefix`. With `order: "used"`, the most recently used comes first. For
   * the next page, pass `next_cursor` as `cursor`.
   */
  async sessions({
    signal,
    ...filters
  }: {
    prefix?: string;
    order?: "name" | "used";
    limit?: number;
    cursor?: string | null;
  } & Abortable = {}): Promise<wire.SessionList> {
    // Ignoring `prefix: undefined` would return the sessions of all users.
    if ("prefix" in filters && typeof filters.prefix !== "string") throw new TypeError("sessions(): prefix must be a string");
    const query = { ...filters, tenant: this.#link.tenant };
    return this.#send({ name: "sessions()", signal }, { method: "GET", path: "/sessions", query });
  }

  /**
   * Waits until a session's `revision` differs from `after`, and returns what `session` would. Pass 0 for a session that does not
   * exist yet. After `waitMs`, 20 seconds by default, it returns the session unchanged.
   */
  async waitForSession<State = unknown>(
    name: string,
    after: number,
    { waitMs = WAIT_MS, signal }: { waitMs?: number } & Abortable = {},
  ): Promise<Session<State> | undefined> {
    const call = describe("waitForSession", name, signal);
    const deadline = performance.now() + waitMs;
    const leftMs = (): number => Math.max(0, Math.ceil(deadline - performance.now()));
    const read = (heldMs: number) => readChanged<State>(this.#link, call, name, after, Math.min(heldMs, leftMs()));
    for (let isFirst = true; ; isFirst = false) {
      const session = await this.#longPolls.turn({ signal, isFirst }, read);
      if ((session?.revision ?? 0) !== after || leftMs() === 0) return session;
    }
  }

  /** Changes a session without a turn. Items that arrive during a turn are held, and follow that turn's own. */
  async updateSession(
    name: string,
    { signal, idempotency_key = newId(), ...changes }: wire.SessionWrite & { idempotency_key?: string } & Abortable,
  ): Promise<wire.SessionWritten> {
    const query = { tenant: this.#link.tenant };
    const headers = { "Idempotency-Key": idempotency_key };
    const request = { method: "POST", path: path`/sessions/${name}/updates`, query, headers, isSafe: true };
    return this.#send(describe("updateSession", name, signal), request, changes);
  }

  /**
   * Deletes a session with its turns. `force` kills unfinished turns, and deletes the turns' forks too. If their agents take more
   * than 20 seconds to stop, the call returns and the deletion continues in the background.
   */
  async deleteSession(name: string, { force, signal }: { force?: boolean } & Abortable = {}): Promise<void> {
    const waitMs = force ? WAIT_MS : undefined;
    const query = { tenant: this.#link.tenant, force, wait_ms: waitMs };
    await this.#send(describe("deleteSession", name, signal), { method: "DELETE", path: path`/sessions/${name}`, query, waitMs });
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

  #send<Body>(call: Call, request: Request, value?: unknown): Promise<Body> {
    return exchange(this.#link, call, request, value);
  }

  #result<Result>(call: Call, id: string): Promise<Result> {
    return this.#send(call, { method: "GET", path: path`/tasks/${id}/result` });
  }
}

function describe(method: string, subject: string, signal: AbortSignal | undefined): Call {
  return { name: `${method}(${JSON.stringify(String(subject).slice(0, 100))})`, signal };
}
