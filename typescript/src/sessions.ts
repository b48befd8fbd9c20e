// Reads sessions, for clients and for turns.

import { path } from "./addresses.ts";
import { exchange } from "./blobs.ts";
import { ProblemError } from "./errors.ts";
import type { Call, Link, Query } from "./link.ts";
import type * as wire from "./wire.ts";

export type Session<State = unknown> = Omit<wire.SessionShown, "state"> & { state: State | null };
export type SessionItems<Item = unknown> = Omit<wire.SessionItems, "items" | "more" | "held"> & {
  items: Item[];
  /** The items that clients have appended during the current turn, if there are any. */
  held?: Item[];
};

/** Selects the items whose numbers lie between `after` and `before`, or only the `last` newest of those. */
export interface Selection {
  last?: number;
  after?: number;
  before?: number;
}

export function firstNumberOf({ items, last_number }: SessionItems): number {
  return last_number - items.length + 1;
}

async function read<Body>(link: Link, call: Call, route: string, query: Query = {}, waitMs?: number): Promise<Body | undefined> {
  try {
    return await exchange(link, call, {
      method: "GET",
      path: route,
      query: { ...query, tenant: call.tenant ?? link.tenant },
      waitMs,
    });
  } catch (error) {
    if (error instanceof ProblemError && error.status === 404 && error.problem.field === "id") return undefined;
    throw error;
  }
}

export async function readSession<State>(link: Link, call: Call, name: string): Promise<Session<State> | undefined> {
  return read<Session<State>>(link, call, path`/sessions/${name}`);
}

/** Returns the session as soon as its revision differs from `after`, and at the latest after `waitMs`. */
export async function readChanged<State>(
  link: Link,
  call: Call,
  name: string,
  after: number,
  waitMs: number,
): Promise<Session<State> | undefined> {
  return read<Session<State>>(link, call, path`/sessions/${name}`, { after, wait_ms: waitMs }, waitMs);
}

export async function readItems<Item>(
  link: Link,
  call: Call,
  name: string,
  { last, after, before }: Selection,
): Promise<SessionItems<Item>> {
  const route = path`/sessions/${name}/items`;
  let found: SessionItems<Item> | undefined;
  for (;;) {
    const query = found === undefined ? { after, before, last } : { after: found.last_number, before };
    const page = await read<wire.SessionItems>(link, call, route, query);
    if (page === undefined) return { items: [], last_number: 0, dropped: 0 };
    if (found && (page.dropped !== found.dropped || page.last_number - page.items.length !== found.last_number)) {
      found = undefined; // A turn has removed items since the previous page.
      continue;
    }
    found ??= { items: [], last_number: page.last_number - page.items.length, dropped: page.dropped };
    const items = page.items.slice(0, (last ?? Infinity) - found.items.length) as Item[];
    found.items.push(...items);
    found.last_number += items.length;
    if (page.held?.length) found.held = page.held as Item[];
    if (!page.more || found.items.length === last) return found;
  }
}
