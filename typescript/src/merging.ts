// Sends the concurrent submits of one client in shared requests, because a request costs more than a task.
//
// A task that a shared request does not accept is sent again alone, which throws the usual error. That is safe because it has an id.

import { exchange } from "./blobs.ts";
import { UnreachableError } from "./errors.ts";
import { Raw } from "./json.ts";
import type { Link } from "./link.ts";
import type * as wire from "./wire.ts";

/** Number of submits in progress from which further ones are merged. */
const MERGING_FROM = 16;
const GROUP_MAX = 100;
/** A task with a longer JSON text gets a request of its own. */
const TEXT_LENGTH_MAX = 8 << 10;
/** How long merging is turned off after a shared request was rejected, for example by a proxy. */
const REST_MS = 10_000;

interface Queued extends PromiseWithResolvers<wire.Submitted | undefined> {
  text: string;
  signal: AbortSignal | undefined;
}

export class MergedSubmits {
  readonly #link: Link;
  #queue: Queued[] = [];
  #inProgress = 0;
  #restingUntil = 0;

  constructor(link: Link) {
    this.#link = link;
  }

  /** Submits a task that has an id. `text` is its JSON, and `alone` sends it in a request of its own. */
  async submit(text: string, signal: AbortSignal | undefined, alone: () => Promise<wire.Submitted>): Promise<wire.Submitted> {
    const merges = this.#inProgress >= MERGING_FROM && text.length <= TEXT_LENGTH_MAX && performance.now() >= this.#restingUntil;
    this.#inProgress += 1;
    try {
      return (merges && (await this.#enqueue(text, signal))) || (await alone());
    } finally {
      this.#inProgress -= 1;
    }
  }

  #enqueue(text: string, signal: AbortSignal | undefined): Promise<wire.Submitted | undefined> {
    signal?.throwIfAborted();
    const queued: Queued = { text, signal, ...Promise.withResolvers() };
    if (this.#queue.push(queued) === 1) setTimeout(() => this.#flush());
    const abort = (): void => queued.reject(signal?.reason);
    signal?.addEventListener("abort", abort);
    return queued.promise.finally(() => signal?.removeEventListener("abort", abort));
  }

  #flush(): void {
    const queue = this.#queue.filter(({ signal }) => !signal?.aborted);
    this.#queue = [];
    for (let first = 0; first < queue.length; first += GROUP_MAX) void this.#send(queue.slice(first, first + GROUP_MAX));
  }

  async #send(group: Queued[]): Promise<void> {
    const request = { method: "POST", path: "/tasks/distributed", isSafe: true };
    const body = group.map(({ text }) => new Raw(text));
    try {
      const { items } = await exchange<{ items: wire.Submitted[] }>(this.#link, { name: "submit()" }, request, body);
      for (const [at, { resolve }] of group.entries()) resolve(asSingle(items[at], at));
    } catch (error) {
      this.#restingUntil = performance.now() + REST_MS;
      for (const { resolve, reject } of group) {
        if (error instanceof UnreachableError) reject(error);
        else resolve(undefined);
      }
    }
  }
}

/** Returns an item of a batch as the response to a single submit, or undefined if the task was rejected. */
function asSingle(item: wire.Submitted | undefined, at: number): wire.Submitted | undefined {
  if (item?.revision === undefined) return undefined;
  for (const warning of item.warnings ?? []) warning.field = warning.field?.replace(`/${at}`, "");
  return item;
}
