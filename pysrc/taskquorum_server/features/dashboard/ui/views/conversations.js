// @ts-check
// Lists a tenant's sessions, with the most recently used first.

import { enc, get, Problem } from "../api.js";
import { readTurns } from "../conversation/load.js";
import { turnState } from "../conversation/messages.js";
import { h } from "../dom.js";
import { bytes, number } from "../format.js";
import { pageLinks, prefixSearch } from "../name_list.js";
import { ago, quantities, state, table } from "../parts.js";
import { href, tenant } from "../route.js";

/** @import { Place } from "../route.js" */
/** @typedef {Record<string, any>} Session */

export const title = "Conversations";
export const kinds = ["task"];
/** A client's update causes no event. */
export const everyMs = 5_000;

/**
 * @param {Place} place
 * @param {AbortSignal} signal
 */
export async function load(place, signal) {
  const page = await list(place, signal);
  /** @type {Session[]} */
  const sessions = page.items;
  const turns = await readTurns(sessions.map((session) => session.newest_turn).filter(Boolean), signal);
  return { ...page, items: sessions.map((session) => ({ ...session, newest: turns.get(session.newest_turn) })) };
}

/**
 * @param {Place} place
 * @param {AbortSignal} signal
 */
async function list({ query: { prefix, cursor } }, signal) {
  const query = { tenant: tenant(), prefix, cursor, limit: 50, consistency: "local" };
  try {
    return await get("/sessions", { ...query, order: "used" }, signal);
  } catch (error) {
    if (!(error instanceof Problem && error.code === "too_many_sessions")) throw error;
    return { ...(await get("/sessions", query, signal)), isByName: true };
  }
}

/** @param {Session} session */
function nameOf(session) {
  const address = href(`conversations/${enc(session.id)}`, { tenant: session.tenant });
  return [
    h("a.wrapped", { href: address, dir: "auto" }, h("b", null, session.title ?? session.id)),
    session.title && h("span.wrapped.note", { dir: "auto" }, session.id),
  ];
}

/** @param {Session} session */
function stateOf(session) {
  if (session.deleting) return state("deleting", "wait");
  return session.current_turn ? state("active", "busy") : state("idle");
}

/** @type {import("../parts.js").Column<Session>[]} */
const columns = [
  { name: "Conversation", fill: true, cell: nameOf },
  { name: "State", cell: stateOf },
  { name: "Newest turn", from: "s", cell: ({ newest }) => newest && turnState(newest.task) },
  { name: "Its cost", num: true, from: "m", cell: ({ newest }) => newest && quantities(newest.cost.total, newest.cost.currency) },
  { name: "Turns", num: true, from: "s", cell: (session) => number(session.turns) },
  { name: "Size", num: true, from: "l", cell: (session) => bytes(session.bytes) },
  { name: "Last used", num: true, cell: (session) => ago(session.used_at) },
];

/**
 * @param {{items: Session[], next_cursor: string | null, isByName?: boolean}} page
 * @param {Place} place
 */
export function draw({ items, next_cursor, isByName }, { query }) {
  const empty = query.prefix ? "No conversation's name starts with this text." : `The tenant ${tenant()} has no conversations.`;
  return [
    prefixSearch("Search conversations", query.prefix),
    isByName && h("p.note", { key: "order" }, "More than 10,000 conversations match, so they are sorted by name."),
    table({ caption: title, columns, rows: items, key: (/** @type {Session} */ session) => session.id, empty }),
    pageLinks("Pages of conversations", query, next_cursor),
  ];
}
