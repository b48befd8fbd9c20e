// Functions to copy: they import a history, let an operator write, follow up tomorrow, store feedback and delete a user.

import { hash } from "node:crypto";
import { Client } from "taskquorum";
import type { Context } from "taskquorum/agent";

const client = new Client();
const message = (id: string, role: string, text: string) => ({ id, role, parts: [{ type: "text", text }] });

export async function importHistory(session: string, title: string, pairs: [string, string][]) {
  const append = pairs.map(([prompt, reply], at) => ({
    chat: 1,
    messages: [message(`q${at}`, "user", prompt), message(`a${at}`, "assistant", reply)],
  }));
  const write = (key: string) => client.updateSession(session, { title, append, idempotency_key: key });
  const digest = hash("sha256", JSON.stringify([session, title, append]));
  let written = await write(digest);
  // If the session was imported before and then deleted, it needs a new key.
  while (written.deleted) written = await write(`${digest}/${written.revision}`);
}

export async function writeAsOperator(session: string, text: string, id: string = crypto.randomUUID()) {
  const record = { chat: 1, messages: [{ ...message(id, "assistant", text), metadata: { by: "operator" } }] };
  await client.updateSession(session, { append: [record], create: false, idempotency_key: id });
}

// Add this task to your agent, as "follow_up".
export const followUp = (ctx: Context, data: { session: string; text: string }) =>
  ctx.step("write", () => writeAsOperator(data.session, data.text, ctx.taskId));

export async function planFollowUp(user: string, session: string, text: string, delayMs = 86_400_000) {
  const not_before = new Date(Date.now() + delayMs).toISOString();
  await client.submit("follow_up", { session, text }, { not_before, labels: { user } });
}

export async function storeFeedback(user: string, messageId: string, isHelpful: boolean) {
  await client.request("PUT", `/state/${encodeURIComponent(`feedback/${user}/${messageId}`)}`, { body: { value: isHelpful } });
}

async function* all<Item>(route: `/${string}`, filter: Record<string, string>) {
  let cursor: string | undefined;
  do {
    const page = await client.request<{ items: Item[]; next_cursor: string | null }>("GET", route, {
      query: { ...filter, cursor },
    });
    yield* page.items;
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
}

export async function deleteUser(user: string) {
  for await (const task of all<{ id: string; completed_at: string | null }>("/tasks/distributed", { label: `user=${user}` })) {
    if (!task.completed_at) await client.cancel(task.id, { mode: "kill" });
    await client.request("DELETE", `/tasks/distributed/${task.id}`);
  }
  for await (const { id } of all<{ id: string }>("/sessions", { prefix: `${user}/` }))
    await client.deleteSession(id, { force: true });
  for await (const { key } of all<{ key: string }>("/state", { prefix: `feedback/${user}/` })) {
    await client.request("DELETE", `/state/${encodeURIComponent(key)}`);
  }
}
