// Waits for many tasks with few requests, through `POST /tasks/wait-any`.

import { exchange } from "./blobs.ts";
import { type Link, sleep } from "./link.ts";

/** The most tasks that a node accepts in one request. */
const GROUP_MAX = 100;
/** How long new waits are collected before their group's request is replaced. */
const LINGER_MS = 50;
/** How long sharing is turned off after a request has failed, for example because a proxy has rejected it. */
const REST_MS = 10_000;
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

interface Group {
  waits: Set<{ id: string; end: (task?: object) => void }>;
  request?: AbortController;
}

export class SharedWaits {
  readonly #link: Link;
  readonly #waitMs: number;
  readonly #groups = new Set<Group>();
  #restingUntil = 0;

  constructor(link: Link, waitMs: number) {
    this.#link = link;
    this.#waitMs = waitMs;
  }

  accepts(id: string): boolean {
    return UUID.test(id) && performance.now() >= this.#restingUntil;
  }

  /**
   * Returns the task when it has settled. Returns undefined if the caller must read it, because it is unknown or refers to a blob,
   * the shared request has failed, or the signal is aborted.
   */
  wait(id: string, signal?: AbortSignal): Promise<object | undefined> {
    signal?.throwIfAborted();
    const group: Group = [...this.#groups].find(({ waits }) => waits.size < GROUP_MAX) ?? { waits: new Set() };
    return new Promise((resolve) => {
      const abort = (): void => end();
      const end = (task?: object): void => {
        signal?.removeEventListener("abort", abort);
        group.waits.delete(wait);
        if (group.waits.size === 0) group.request?.abort();
        resolve(task);
      };
      const wait = { id: id.toLowerCase(), end };
      signal?.addEventListener("abort", abort);
      group.waits.add(wait);
      group.request?.abort();
      if (!this.#groups.has(group)) void this.#serve(group);
    });
  }

  async #serve(group: Group): Promise<void> {
    this.#groups.add(group);
    while (group.waits.size > 0) {
      await sleep(LINGER_MS);
      if (group.waits.size > 0) await this.#poll(group);
    }
    this.#groups.delete(group);
  }

  async #poll(group: Group): Promise<void> {
    group.request = new AbortController();
    const call = { name: "wait()", signal: group.request.signal, isPatient: true };
    const request = { method: "POST", path: "/tasks/wait-any", isSafe: true, waitMs: this.#waitMs };
    const body = { ids: Array.from(group.waits, ({ id }) => id), wait_ms: this.#waitMs };
    try {
      const found = await exchange<{ items: { id: string }[]; unknown: string[] }>(this.#link, call, request, body, false);
      const ended = new Set([...found.items.map(({ id }) => id), ...found.unknown]);
      const whole = found.items.filter((task) => !refersToBlob(task, this.#link.blobField));
      const unclaimed = new Map(whole.map((task) => [task.id, task]));
      for (const wait of group.waits) {
        if (!ended.has(wait.id)) continue;
        wait.end(unclaimed.get(wait.id));
        // A caller may change its result, so a second wait for this task reads its own copy.
        unclaimed.delete(wait.id);
      }
    } catch {
      if (call.signal.aborted) return;
      // Each caller now sends a request of its own, which reports the error if it lasts.
      this.#restingUntil = performance.now() + REST_MS;
      for (const wait of group.waits) wait.end();
    }
  }
}

function refersToBlob(value: unknown, field: string): boolean {
  if (typeof value !== "object" || value === null) return false;
  return field in value || Object.values(value).some((part) => refersToBlob(part, field));
}
