// Sends requests to any node of the cluster. A request is retried only if it cannot take effect twice.

import { parseServers } from "./addresses.ts";
import { shared } from "./copies.ts";
import { ProblemError, UnreachableError } from "./errors.ts";
import { Failure, rejected, unanswered } from "./failures.ts";
import { Liveness } from "./liveness.ts";
import { mayBeRewritten, probeFor, TRUSTED_MS } from "./probes.ts";

/** How long a node may be silent, in addition to the request's `waitMs`, before the client tries the next node. */
const SILENCE_MS = 10_000;
const BACKOFF_FIRST_MS = 50;
const BACKOFF_MAX_MS = 1_000;
const RETRY_AFTER_MAX_MS = 5_000;
/** A refused stream is logged only if no stream of the client was refused for this long. */
const REFUSALS_APART_MS = 60_000;
const CLUSTER_HEADER = "Taskquorum-Cluster";
const UNKNOWN_CLUSTER = "unknown";
/** How often one request is sent again because a node has named the cluster's id. */
const CLUSTER_CHANGES_MAX = 4;

export interface Connection {
  /** A URL, several separated by commas, or a list. The default is `TASKQUORUM_SERVER`, or else `http://127.0.0.1:8080`. */
  servers?: string | readonly string[];
  /** The API token. The default is `TASKQUORUM_TOKEN`. */
  token?: string;
  /** The tenant to make requests for. The default is the token's tenant. */
  tenant?: string;
  /** How long to keep retrying a request. The default is 30,000. */
  timeoutMs?: number;
  /** Replaces the global `fetch`, for example to use a proxy or a client certificate. */
  fetch?: typeof fetch;
}

export interface Abortable {
  /** Ends the call with the signal's reason. A task that has been submitted keeps running. */
  signal?: AbortSignal;
}

/** One call of an SDK method, such as `submit()`. Its settings apply to all the requests that the method makes. */
export interface Call extends Abortable {
  name: string;
  /** Whether to keep retrying beyond the timeout, provided that a node has ever responded. */
  isPatient?: boolean;
  /** The only tenant whose blobs and sessions the call uses. An agent sets it, because its token may cover all tenants. */
  tenant?: string;
  /** A revision that is new enough for the call's reads. Without it, they are linearizable. */
  minRevision?: number;
}

/** Each returns the id of the calling task, if equal tasks may reuse its result. The agent adds one. */
export const stateUsers = shared("state-users", (): (() => string | undefined)[] => []);

/** Names the calling task in a request for keys or sessions, so that equal tasks do not reuse its result. */
function withStateUser(request: Request): Request {
  const id = /^\/(state|txn|sessions|locks)/.test(request.path) ? stateUsers.map((find) => find()).find(Boolean) : undefined;
  return id === undefined ? request : { ...request, headers: { ...request.headers, "Taskquorum-State-User": id } };
}

export type Query = Record<string, string | number | boolean | null | undefined>;

export interface Request {
  method: string;
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  body?: string | Uint8Array<ArrayBuffer>;
  /** Whether the request can be sent twice. By default, only GET can. */
  isSafe?: boolean;
  /**
   * True if the cluster rejects this request with 409 once it has already succeeded. After a lost response, a 409 for the retry
   * may therefore have been caused by the first try, and the outcome is unknown.
   */
  conflictsWithItself?: boolean;
  /** How long the node may hold the request before it responds. */
  waitMs?: number;
}

type Retries = (failure: unknown, used: number) => Promise<void>;

export class Link {
  readonly tenant: string | undefined;
  readonly timeoutMs: number;
  /** The base URL of the API on each server. */
  readonly servers: readonly string[];
  readonly headers: Record<string, string> = {};
  readonly #fetch: typeof fetch | undefined;
  /** For the URL of each probe, the time until which reads need no new probe. */
  readonly #trustedUntil = new Map<string, number>();
  readonly #liveness: readonly Liveness[];
  /** The open requests that may be sent again. Each is the function that ends it, with the index of its server. */
  readonly #repeatable = new Map<() => void, number>();
  /** The only cluster that may handle the requests. It is undefined for a single address, where a new cluster is accepted. */
  #cluster: string | undefined;
  #current = 0;
  #refusalsQuietUntil = 0;
  #hasReachedNode = false;

  constructor({ servers, token, tenant, timeoutMs = 30_000, fetch, ...unknown }: Connection) {
    const [name] = Object.keys(unknown);
    if (name) throw new TypeError(`unknown option ${name}. Pass an object with servers, token, tenant, timeoutMs or fetch`);
    if (!(timeoutMs > 0)) throw new TypeError(`timeoutMs must be a positive number, got ${timeoutMs}`);
    const environment = globalThis.process?.env ?? {};
    this.servers = parseServers(servers ?? (environment.TASKQUORUM_SERVER?.trim() || "http://127.0.0.1:8080"));
    const bearer = (token || environment.TASKQUORUM_TOKEN || "").trim();
    if (/[^!-~]/.test(bearer)) throw new TypeError("the token has a space or a special character. Copy it again");
    if (bearer) this.headers.Authorization = `Bearer ${bearer}`;
    this.tenant = tenant;
    this.timeoutMs = timeoutMs;
    this.#fetch = fetch;
    if (new Set(this.servers).size > 1) this.#cluster = UNKNOWN_CLUSTER;
    // A single address is not watched. It is often a load balancer, where a probe and a request can reach different nodes.
    const watched = this.servers.length > 1 ? this.servers : [];
    this.#liveness = watched.map((server) => new Liveness((signal) => this.#checkHealth(server, signal)));
  }

  /** The field that marks a blob reference. It is random, so that users' data is never mistaken for one. */
  get blobField(): string {
    this.headers["Taskquorum-Blob-Member"] ??= `$blob-${crypto.randomUUID()}`;
    return this.headers["Taskquorum-Blob-Member"];
  }

  /** The headers that name the cluster, for a sender that cannot learn its id by itself. They are empty until the id is known. */
  get clusterHeaders(): Record<string, string> {
    return this.#cluster === undefined || this.#cluster === UNKNOWN_CLUSTER ? {} : { [CLUSTER_HEADER]: this.#cluster };
  }

  /** The index of the server that gets the next request. */
  get current(): number {
    return this.#current;
  }

  /** Moves the requests that may be sent again away from a server that has stopped responding, if there is another one. */
  leave(server: number): void {
    if (this.servers.length === 1) return;
    if (this.#current === server) this.#current = (server + 1) % this.servers.length;
    for (const [end, used] of this.#repeatable) {
      if (used === server) end();
    }
  }

  /** Returns the body of the response. */
  async send(call: Call, given: Request): Promise<Uint8Array<ArrayBuffer>> {
    const request = withStateUser(given);
    const pauseAfter = this.#retries(call, request);
    const probe = probeFor(request.method, request.path);
    for (;;) {
      const used = this.#current;
      try {
        if (probe !== undefined) {
          await this.#checkPath(call, request, probe);
          if (this.#current !== used) continue; // Another request has failed over, and each address can have its own proxy.
        }
        const chunks: Uint8Array[] = [];
        for await (const chunk of this.#exchange(call, request)) chunks.push(chunk);
        const body = new Uint8Array(chunks.reduce((size, chunk) => size + chunk.length, 0));
        let at = 0;
        for (const chunk of chunks) {
          body.set(chunk, at);
          at += chunk.length;
        }
        return body;
      } catch (error) {
        await pauseAfter(error, used);
      }
    }
  }

  /**
   * Yields the lines of a streamed response until the caller stops reading. Whenever the connection ends, it yields `undefined`,
   * calls `next` for a new request, and reconnects with that request.
   */
  async *lines(call: Call, next: () => Request): AsyncGenerator<string | undefined, never> {
    let pauseAfter: Retries | undefined;
    for (;;) {
      const [used, decoder, request, openedAt] = [this.#current, new TextDecoder(), next(), performance.now()];
      let rest = "";
      try {
        for await (const chunk of this.#exchange(call, request)) {
          const lines = decoder.decode(chunk, { stream: true }).split("\n");
          lines[0] = rest + lines[0];
          rest = lines.pop() ?? "";
          for (const line of lines) {
            call.signal?.throwIfAborted();
            yield line;
          }
          if (performance.now() - openedAt > BACKOFF_MAX_MS) pauseAfter = undefined;
        }
        throw new Failure("the stream has ended early");
      } catch (error) {
        pauseAfter ??= this.#retries(call, request);
        await pauseAfter(error, used);
      }
      yield undefined;
    }
  }

  /** Throws an `UnreachableError` if a proxy in front of the current server could direct the request to another object. */
  async #checkPath(call: Call, { method, path }: Request, probe: string): Promise<void> {
    const url = this.servers[this.#current] + probe;
    if (method === "GET" && performance.now() < (this.#trustedUntil.get(url) ?? 0)) return;
    try {
      for await (const _ of this.#exchange(call, { method: "GET", path: probe })) break;
    } catch (failure) {
      if (!(failure instanceof Failure)) throw failure;
      // Only a failure of `fetch` has a cause.
      const isBlocked = failure.isLasting && failure.cause === undefined;
      if (!failure.isFinal && !isBlocked) {
        failure.mayHaveApplied = false; // The request itself has not been sent.
        throw failure;
      }
      if (mayBeRewritten(path, failure.problem)) {
        this.#trustedUntil.clear();
        const danger = `${method} ${path} could reach an object with another name`;
        const reason = `a proxy rewrites paths or blocks GET ${probe}`;
        throw new UnreachableError(`${call.name}: ${danger}, because ${reason}. Configure it to pass paths unchanged`, false);
      }
      if (failure.problem?.status === 405) this.#trustedUntil.set(url, performance.now() + TRUSTED_MS);
    }
  }

  /** Logs one warning for a series of refusals. Streams retry without end, so their callers never see the error. */
  #noteRefusedStream({ path }: Request, refusal: Failure): void {
    const now = performance.now();
    if (now >= this.#refusalsQuietUntil) {
      console.warn(`taskquorum: the stream ${path} was refused, and the client keeps trying: ${refusal.message}`);
    }
    this.#refusalsQuietUntil = now + REFUSALS_APART_MS;
  }

  async #checkHealth(server: string, signal: AbortSignal): Promise<void> {
    const options = { method: "GET", headers: new Headers(this.headers), redirect: "manual", cache: "no-store", signal } as const;
    const response = await (this.#fetch ?? fetch)(new URL(`${server}/healthz`), options);
    await response.arrayBuffer();
  }

  /** Sends the request once to the current server, and yields the response's body. Throws a `Failure`, or the signal's reason. */
  async *#exchange({ signal, minRevision }: Call, request: Request): AsyncGenerator<Uint8Array> {
    signal?.throwIfAborted();
    const url = new URL(this.servers[this.#current] + request.path);
    for (const [name, value] of Object.entries(request.query ?? {})) {
      if (value !== undefined && value !== null) url.searchParams.set(name, String(value));
    }
    const type = typeof request.body === "string" ? "application/json" : "application/octet-stream";
    const headers = new Headers({ ...this.headers, "Taskquorum-Blob-Member": this.blobField, ...request.headers });
    if (request.body !== undefined) headers.set("Content-Type", type);
    // A node that cannot keep up ends such a request early, so that the retry goes to the next node.
    const isRepeatable = request.method === "GET" || (request.isSafe && !request.conflictsWithItself);
    if (isRepeatable) headers.set("Taskquorum-Repeatable", "1");
    if (minRevision) headers.set("Taskquorum-Min-Revision", String(minRevision));

    const controller = new AbortController();
    const abort = (): void => controller.abort();
    const limitMs = Math.min(SILENCE_MS, this.timeoutMs) + (request.waitMs ?? 0);
    const liveness = this.#liveness[this.#current];
    const isWatched = limitMs > SILENCE_MS && (request.method === "GET" || request.isSafe);
    let silence = `it did not respond within ${limitMs} ms`;
    const onFrozen = (): void => {
      silence = "it did not respond, even to a health check";
      abort();
    };
    const inTime = async <T>(promise: Promise<T>): Promise<T> => {
      const timer = setTimeout(abort, limitMs);
      if (isWatched) liveness?.watch(onFrozen);
      try {
        return await promise;
      } catch (error) {
        signal?.throwIfAborted();
        throw controller.signal.aborted ? new Failure(silence) : unanswered(error);
      } finally {
        clearTimeout(timer);
        liveness?.unwatch(onFrozen);
      }
    };
    signal?.addEventListener("abort", abort);
    if (isRepeatable) this.#repeatable.set(onFrozen, this.#current);
    let isComplete = false;
    try {
      // Set `cache: "no-store"`, because some frameworks replace `fetch` with a version that caches responses.
      const options = { method: request.method, body: request.body, headers, redirect: "manual", cache: "no-store" } as const;
      const send = () => (this.#fetch ?? fetch)(url, { ...options, signal: controller.signal });
      const response = await inTime(this.#cluster === undefined ? send() : this.#inCluster(headers, send));
      liveness?.reset();
      if (!response.ok || response.headers.get("Content-Type")?.startsWith("text/html")) {
        const failure = rejected(response, await inTime(response.text()));
        this.#hasReachedNode ||= failure.problem !== undefined;
        const isStream = headers.get("Accept") === "text/event-stream";
        if (isStream && response.status === 429) this.#noteRefusedStream(request, failure);
        throw failure;
      }
      this.#hasReachedNode = true;
      const reader = response.body?.getReader();
      while (reader !== undefined) {
        const { done, value } = await inTime(reader.read());
        if (done) break;
        yield value;
      }
      isComplete = true;
    } finally {
      signal?.removeEventListener("abort", abort);
      this.#repeatable.delete(onFrozen);
      if (!isComplete) abort();
    }
  }

  /** Sends a request that names the pinned cluster, and sends it again if the node responds with the id to name. */
  async #inCluster(headers: Headers, send: () => Promise<Response>): Promise<Response> {
    for (let changes = 0; ; changes++) {
      const named = this.#cluster;
      headers.set(CLUSTER_HEADER, String(named));
      const response = await send();
      if (response.status !== 428 || changes === CLUSTER_CHANGES_MAX) return response;
      const { problem } = rejected(response, await response.clone().text());
      if (problem?.code !== "cluster_id_required") return response;
      // A concurrent request may have pinned another cluster in the meantime.
      if (this.#cluster === named) this.#cluster = problem.cluster_id;
    }
  }

  /** Returns a function that takes each failure of one request, and either waits for the next try or throws. */
  #retries(call: Call, request: Request): Retries {
    const deadline = performance.now() + this.timeoutMs;
    const hopeless = new Set<number>();
    let [count, mayHaveApplied] = [0, false];
    return async (failure, used) => {
      if (!(failure instanceof Failure)) throw failure;
      const { problem } = failure;
      const isInDoubt = mayHaveApplied && request.conflictsWithItself && problem?.status === 409;
      if (problem && failure.isFinal && !isInDoubt) throw new ProblemError(call.name, problem);
      mayHaveApplied ||= request.method !== "GET" && failure.mayHaveApplied;
      if (failure.isLasting) hopeless.add(used);
      if (this.#current === used) this.#current = (used + 1) % this.servers.length;

      // Start backing off after every server has been tried once. After a 429, back off at once, because the limit is shared.
      const round = ++count - (problem?.status === 429 ? 1 : this.servers.length);
      const backoffMs = Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** round) * (0.5 + Math.random() / 2);
      const pauseMs = round < 0 ? 0 : Math.max(backoffMs, Math.min(failure.retryAfterMs, RETRY_AFTER_MAX_MS));
      // One long poll can outlast the deadline, so it is tried on every server regardless.
      const hasUntriedServer = Boolean(request.waitMs) && round < 0;
      const hasTime = hasUntriedServer || performance.now() + pauseMs < deadline || (call.isPatient && this.#hasReachedNode);
      const isSafe = !mayHaveApplied || (request.isSafe && !isInDoubt);
      if (isSafe && hasTime && hopeless.size < this.servers.length) return sleep(pauseMs, call.signal);

      if (problem && !mayHaveApplied && !failure.mayHaveApplied) throw new ProblemError(call.name, problem);
      const remedy = mayHaveApplied
        ? ". The request may have been applied, so check that before you repeat it"
        : failure.isLasting
          ? ""
          : ". Check the address, which TASKQUORUM_SERVER sets, or start a local cluster with `taskquorum dev`";
      const { origin } = new URL(this.servers[used] ?? "");
      throw new UnreachableError(`${call.name}: ${origin}: ${failure.message}${remedy}`, mayHaveApplied, failure.cause);
    };
  }
}

export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      if (signal?.aborted) reject(signal.reason);
      else resolve();
    };
    const timer = setTimeout(end, ms);
    signal?.addEventListener("abort", end);
  });
}
