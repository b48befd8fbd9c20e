// Who holds locks and claims, and who waits for them.

import { get } from "../api.js";
import { h } from "../dom.js";
import { duration, number } from "../format.js";
import { pageLinks, prefixSearch } from "../name_list.js";
import { ago, namedTask, part, state, table, taskState } from "../parts.js";
import { tenant } from "../route.js";

export const title = "Locks and claims";
export const kinds = ["lock", "task", "conflict"];
export const everyMs = 2_000; // What is left of a lock's time, and new waiters.

const PAGE = 100;
const WAITERS_SHOWN_MAX = 5;

export async function load({ query: { prefix, cursor, claims_cursor } }, signal) {
  const query = { tenant: tenant(), limit: PAGE, consistency: "local" };
  const [locks, claims] = await Promise.all([
    get("/locks", { ...query, prefix, cursor }, signal),
    get("/claims", { ...query, resource: prefix, cursor: claims_cursor }, signal),
  ]);
  return { locks, claims };
}

const each = (items, write) => items.map((one, at) => h("div", { key: at }, write(one)));
const owners = (lock, items) => each(items, (one) => (one.task_id ? namedTask({ ...one, ...lock.tasks[one.task_id] }) : one.owner));
const patterns = (items) => (items.length ? each(items, (pattern) => h("bdi.wrapped", null, pattern)) : "–");

function waiters(lock) {
  if (!lock.queue.length) return h("span.muted", null, "none");
  const more = lock.queue.length - WAITERS_SHOWN_MAX;
  return [owners(lock, lock.queue.slice(0, WAITERS_SHOWN_MAX)), more > 0 && h("div.muted", null, `and ${number(more)} more`)];
}

const LOCK_COLUMNS = [
  { name: "Lock", cell: (lock) => h("b", null, lock.name) },
  { name: "Held by", cell: (lock) => owners(lock, lock.holders) },
  { name: "Mode", from: "s", cell: (lock) => lock.holders[0]?.mode },
  { name: "Token", num: true, cell: (lock) => number(lock.holders[0]?.token) },
  { name: "Held for", num: true, from: "s", cell: (lock) => each(lock.holders, (one) => ago(one.granted_at)) },
  {
    name: "Expires in",
    num: true,
    from: "m",
    cell: (lock) => each(
      lock.holders,
      (one) => (one.expires_in_ms === null ? "when the attempt ends" : duration(one.expires_in_ms)),
    ),
  },
  { name: "Waiting", cell: waiters },
  { name: "Queue length", num: true, from: "m", cell: (lock) => number(lock.queue.length) },
];

const CLAIM_COLUMNS = [
  { name: "Task", cell: namedTask },
  { name: "Claim", cell: (claim) => (claim.holds ? state("holds", "busy") : state("waits", "wait")) },
  { name: "Writes", cell: (claim) => patterns(claim.writes) },
  { name: "Reads", cell: (claim) => patterns(claim.reads) },
  { name: "Waits for", cell: (claim) => (claim.holder ? namedTask(claim.holder) : "–") },
  { name: "Status", from: "s", cell: taskState },
];

function emptyText(things, query, cursor, next) {
  if (cursor || next) return `This page has no ${things}.`;
  return query.prefix ? `No ${things} match this search.` : `No ${things} are held in the tenant ${tenant()}.`;
}

export const draw = ({ locks, claims }, { query }) => [
  prefixSearch("Search locks and claims", query.prefix, "Resource or lock…"),
  part(
    "Claims",
    { note: "Tasks that hold the resources in their reads and writes, or wait for them. The newest is first." },
    table({
      caption: "Claims",
      columns: CLAIM_COLUMNS,
      rows: claims.items,
      key: (claim) => claim.task_id,
      empty: emptyText("claims", query, query.claims_cursor, claims.next_cursor),
    }),
    pageLinks("Pages of claims", query, claims.next_cursor, "claims_cursor"),
  ),
  part(
    "Locks",
    null,
    table({
      caption: "Locks",
      columns: LOCK_COLUMNS,
      rows: locks.items,
      key: (lock) => lock.name,
      empty: emptyText("locks", query, query.cursor, locks.next_cursor),
    }),
    pageLinks("Pages of locks", query, locks.next_cursor),
  ),
];
