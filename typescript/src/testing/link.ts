// A link that sends nothing. It keeps blobs and sessions itself, and passes an attempt's other requests to a function.

import { decode, encode } from "../json.ts";
import { type Call, Link, type Query, type Request } from "../link.ts";
import type * as wire from "../wire.ts";
import { problem } from "./task.ts";

/** A session in memory. A test may change it between turns. */
export interface TestSession {
  /** The items, oldest first. */
  items: unknown[];
  /** The state, which is null at first. */
  state: unknown;
}

/** Handles `/tasks/{id}/{route}` and `/agents/{id}/{route}`. The body's type depends on the route. */
export type Serve = (id: string, route: string, body: never, query: Query) => unknown;

export class MemoryLink extends Link {
  readonly #serve: Serve;
  readonly #sessions = new Map<string, TestSession>();
  readonly #blobs = new Map<string, { bytes: Uint8Array<ArrayBuffer>; received: number }>();

  constructor(serve: Serve) {
    super({ servers: "http://memory.invalid", token: "none" });
    this.#serve = serve;
  }

  session(name: string): TestSession {
    return this.#sessions.getOrInsert(name, { items: [], state: null });
  }

  updateSession(name: string, update: wire.SessionUpdate): void {
    const session = this.session(name);
    const { drop_last = 0, keep_last = Infinity, append = [] } = update;
    const end = Math.max(0, session.items.length - drop_last);
    session.items = [...session.items.slice(Math.max(0, end - keep_last), end), ...append];
    if ("state" in update) session.state = update.state;
  }

  override async send({ signal }: Call, { method, path, query = {}, body }: Request): Promise<Uint8Array<ArrayBuffer>> {
    signal?.throwIfAborted();
    const [, collection, id = "", ...rest] = path.split("/");
    if (collection === "blobs" && method === "GET") return this.#blob(id).bytes.slice();
    const value = (typeof body === "string" ? decode(body) : body) as never;
    let response: unknown;
    if (collection === "blobs") response = id ? this.#storePart(id, Number(rest[1]), value) : this.#startUpload(value);
    else if (collection === "sessions") response = this.#readSession(decodeURIComponent(id), query);
    else response = await this.#serve(id, [collection, ...rest].join("/"), value, query);
    return new TextEncoder().encode(encode(response, "a value of the test", this));
  }

  /** Responds for both the session and its items, which always fit into one page. */
  #readSession(name: string, { last, after, before }: Query): object {
    const { items, state } = this.session(name);
    const end = Math.min(items.length, Number(before ?? Infinity) - 1);
    const first = Math.max(Number(after ?? 0), end - Number(last ?? Infinity));
    return { state, items: items.slice(first, end), last_number: end, dropped: 0, more: false };
  }

  #startUpload({ sha256, bytes }: { sha256: string; bytes: number }): object {
    if (!this.#blobs.has(sha256)) this.#blobs.set(sha256, { bytes: new Uint8Array(bytes), received: 0 });
    return this.#storePart(sha256, 0, new Uint8Array());
  }

  #storePart(sha256: string, offset: number, part: Uint8Array): object {
    const blob = this.#blob(sha256);
    blob.bytes.set(part, offset);
    blob.received = Math.max(blob.received, offset + part.length);
    return { status: blob.received === blob.bytes.length ? "stored" : "receiving", received: blob.received, tenant: "default" };
  }

  #blob(sha256: string): { bytes: Uint8Array<ArrayBuffer>; received: number } {
    const blob = this.#blobs.get(sha256);
    if (blob === undefined) throw problem(404, "not_found", `there is no blob ${sha256}. Store it with uploadBlob() first`);
    return blob;
  }
}
