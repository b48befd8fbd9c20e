// The one stream that feeds the page, and what it has told: see docs/operations/dashboard.md for its messages.
//
// The stream comes from the node that served the page. When that is lost, it is tried again for ever, with longer and longer
// pauses; what was told last stays, with its age. Another node cannot be asked from here (a browser lets a page read from its own
// origin alone), so the page says at which addresses it could be opened instead.

import { request } from "./api.js";
import { bindTenant } from "./route.js";

const SILENCE_MS = 5_000; // The node tells something twice a second: after so long without a word the connection is dead.
const PAUSE_FIRST_MS = 250;
const PAUSE_MAX_MS = 5_000;
const LOG_MAX = 50;

export const live = {
  status: null, // As `/cluster/status`, of `heardAt` (this browser's clock).
  nodeId: null,
  columns: [],
  rows: [], // What the charts show, oldest first, at most `ROWS_MAX`.
  heardAt: null,
  connected: false,
  hasLeader: true,
  problem: null, // Why there is no stream; `refused`: the node itself says so, as one does that has fenced itself.
  refused: false,
  skewMs: 0, // The node's clock minus this browser's.
  log: [], // What happened to the cluster since the page was opened, newest first: {number, at, text, bad}.
};

const ROWS_MAX = 600;
const listeners = new Set();
let noted = 0;
let reading = null;

/** Starts the stream again, because the token has changed. */
export const reconnect = () => reading?.abort();

/** Calls `heard(changed)` after every message: {kinds, tasks}, null when it may be anything, undefined for nothing new. */
export const onNews = (heard) => listeners.add(heard);
const tell = (changed) => listeners.forEach((heard) => heard(changed));

/** The cluster's time now, in milliseconds. */
export const now = () => Date.now() + live.skewMs;

/** Reads the stream for as long as the page is open. */
export async function follow() {
  let pause = PAUSE_FIRST_MS;
  for (;;) {
    try {
      await read(() => (pause = PAUSE_FIRST_MS));
      Object.assign(live, { problem: "the node closed the stream", refused: false });
    } catch (error) {
      Object.assign(live, { problem: error.message, refused: error.status > 0 });
    }
    live.connected = false;
    tell(undefined);
    await new Promise((done) => setTimeout(done, pause * (0.75 + Math.random() / 2)));
    pause = Math.min(PAUSE_MAX_MS, pause * 2);
  }
}

async function read(heard) {
  const stop = (reading = new AbortController());
  let silence = setTimeout(() => stop.abort(), SILENCE_MS);
  try {
    const answer = await request("GET", "/ui/stream", { signal: stop.signal });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let held = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      clearTimeout(silence);
      silence = setTimeout(() => stop.abort(), SILENCE_MS);
      const messages = (held + value).split("\n\n");
      held = messages.pop();
      for (const message of messages) if (take(message)) heard();
    }
  } catch (error) {
    throw stop.signal.aborted ? new Error("the node stopped sending updates") : error;
  } finally {
    clearTimeout(silence);
    stop.abort();
  }
}

/** Takes in one message of the stream; false for a comment. */
function take(message) {
  const fields = Object.fromEntries(
    message.split("\n").map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1).trim()]),
  );
  if (fields.event === "problem") throw new Error(fields.data);
  if (!fields.data) return false;
  const told = JSON.parse(fields.data);
  const first = fields.event === "hello";
  if (first) Object.assign(live, { nodeId: told.node_id, columns: told.columns });
  if (first) bindTenant(told.tenant ?? null);
  // What the page has already is kept: a node that was started again knows nothing of the minutes before.
  const newest = live.rows.at(-1)?.[0] ?? 0;
  live.rows = [...live.rows, ...told.rows.filter((row) => row[0] > newest)].slice(-ROWS_MAX);
  note(live.status, told.status);
  const observed = Date.parse(told.status.observed_at);
  Object.assign(live, { status: told.status, hasLeader: told.has_leader, heardAt: Date.now(), connected: true, problem: null });
  if (!Number.isNaN(observed)) live.skewMs = observed - live.heardAt;
  tell(first ? null : told.changed);
  return true;
}

/** Keeps what is worth knowing of the step from one status to the next. */
function note(before, after) {
  if (before === null) return;
  const add = (text, bad = false) => live.log.unshift({ number: ++noted, at: Date.parse(after.observed_at), text, bad });
  if (before.leader !== after.leader) {
    add(after.leader ? `${after.leader} became the leader in term ${after.term}` : "no leader is known", !after.leader);
  }
  const known = new Map(before.nodes.map((node) => [node.node_id, node.status]));
  for (const { node_id: id, status } of after.nodes) {
    if (!known.has(id)) add(`${id} joined`);
    else if (known.get(id) !== status) add(`${id} is ${status}`, status === "down" || status === "damaged");
  }
  for (const id of known.keys()) if (!after.nodes.some((node) => node.node_id === id)) add(`${id} left the cluster`);
  live.log.length = Math.min(live.log.length, LOG_MAX);
}

/** Other nodes at which this page could be opened, with the place that is open now. */
export function elsewhere() {
  const scheme = location.protocol;
  return (live.status?.nodes ?? [])
    .filter((node) => node.node_id !== live.nodeId && node.http_address)
    .map((node) => ({ nodeId: node.node_id, status: node.status, href: `${scheme}//${node.http_address}/ui/${location.hash}` }));
}
