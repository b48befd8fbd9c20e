// Locks that somebody has, and who waits for them.

import { get } from "../api.js";
import { h } from "../dom.js";
import { duration, number } from "../format.js";
import { ago, table, taskLink } from "../parts.js";
import { tenant } from "../route.js";

export const title = "Locks";
export const kinds = ["lock"];
export const everyMs = 5_000; // What is left of a lock's time.

export const load = (_, signal) => get("/locks", { tenant: tenant(), limit: 200, consistency: "local" }, signal);

const owner = (one) => (one.task_id ? h("span", null, "task ", taskLink(one.task_id)) : one.owner);
const each = (items, write) => items.map((one, at) => h("div", { key: at }, write(one)));

export function draw(page) {
  const columns = [
    { name: "Lock", cell: (lock) => h("b", null, lock.name) },
    { name: "Held by", cell: (lock) => each(lock.holders, owner) },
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
    {
      name: "Waiting",
      cell: (lock) => (lock.queue.length ? each(lock.queue.slice(0, 5), owner) : h("span.muted", null, "none")),
    },
    { name: "Queue length", num: true, from: "m", cell: (lock) => number(lock.queue.length) },
  ];
  return table({
    caption: "Locks",
    columns,
    rows: page.items,
    key: (lock) => lock.name,
    empty: `No locks are held in the tenant ${tenant()}.`,
  });
}
