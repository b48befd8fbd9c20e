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
  waits: Set<{ id: string; end: () => void }>;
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

  /** Returns when the task has settled or is unknown, the shared request has failed, or the signal is aborted. */
  wait(id: string, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    const group: Group = [...this.#groups].find(({ waits }) => waits.size < GROUP_MAX) ?? { waits: new Set() };
    return new Promise((resolve) => {
      const end = (): void => {
        signal?.removeEventListener("abort", end);
        group.waits.delete(wait);
        if (group.waits.size === 0) group.request?.abort();
        resolve();
      };
      const wait = { id: id.toLowerCase(), end };
      signal?.addEventListener("abort", end);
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
      for (const wait of group.waits) {
        if (ended.has(wait.id)) wait.end();
      }
    } catch {
      if (call.signal.aborted) return;
      // Each caller now sends a request of its own, which reports the error if it lasts.
      this.#restingUntil = performance.now() + REST_MS;
      for (const wait of group.waits) wait.end();
    }
  }
}
