// The routes of the support assistant. They keep no state, so the server can restart in the middle of a reply.

import { createHash, randomUUID } from "node:crypto";
import { serve } from "@hono/node-server";
import { serveStatic } from "@hono/node-server/serve-static";
import type { UIMessage } from "ai";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { getCookie, setCookie } from "hono/cookie";
import { csrf } from "hono/csrf";
import { HTTPException } from "hono/http-exception";
import { Client, ProblemError } from "taskquorum";
import { answerChat, chatResponse } from "taskquorum/chat";

const TEXT_MAX = 4_000;
const client = new Client();
const app = new Hono<{ Variables: { customer: string; session: string } }>();

// Replace this with your own sign-in. Here, every browser is a customer, whose secret is a random cookie.
app.use("/api/chat/:chat/*", csrf(), bodyLimit({ maxSize: 64 << 10 }), async (c, next) => {
  const secret = getCookie(c, "customer") || randomUUID();
  setCookie(c, "customer", secret, { httpOnly: true, sameSite: "Strict", maxAge: 365 * 86_400 });
  c.set("customer", createHash("sha256").update(secret).digest("hex").slice(0, 32));
  // No route takes a task's id, and a session's name starts with its customer, so nobody can reach another's conversation.
  c.set("session", `${c.var.customer}/${c.req.param("chat")}`);
  await next();
});

app.get("/api/chat/:chat", async (c) => {
  const { items: turns } = await client.list<unknown, { message: UIMessage }>({ session: c.var.session, limit: 50 });
  const { items: messages } = await client.sessionItems<UIMessage>(c.var.session, { last: 200 });
  // The session stores a message only when its turn completes. Add the messages of running and failed turns from their data.
  let at = messages.length;
  for (const turn of turns) {
    const stored = messages.findIndex(({ id }) => id === turn.id);
    const failure: UIMessage = { id: turn.id, role: "assistant", parts: [], metadata: { notice: errorText(turn) } };
    if (stored >= 0) at = stored - 1;
    else messages.splice(at, 0, turn.task_data.message, ...(turn.completed_at ? [failure] : []));
  }
  return c.json({ messages, isReplying: turns[0]?.completed_at === null });
});

app.post("/api/chat/:chat", async (c) => {
  const { id, text } = await c.req.json<Record<string, unknown>>();
  if (typeof id !== "string" || typeof text !== "string" || text.length > TEXT_MAX) {
    return c.text(`A message needs an id, and a text of at most ${TEXT_MAX} characters.`, 422);
  }
  const { customer, session } = c.var;
  const message = { id: `user-${id}`, role: "user", parts: [{ type: "text", text: text.toWellFormed() }] };
  const options = { session, budget: `support/${customer}`, idempotency_key: `${session}/${id}`, when_busy: "reject" } as const;
  return chatResponse(client, (await client.submit("chat", { customer, message }, options)).id, { errorText });
});

app.get("/api/chat/:chat/stream", async (c) => {
  return chatResponse(client, (await client.session(c.var.session))?.newest_turn, { errorText });
});

app.post("/api/chat/:chat/answer", async (c) => {
  const { id, approved } = await c.req.json<{ id: string; approved: unknown }>();
  await answerChat(client, await currentTurn(c.var.session), id, approved === true, { by: c.var.customer });
  return c.body(null, 204);
});

app.post("/api/chat/:chat/stop", async (c) => {
  await client.cancel(await currentTurn(c.var.session));
  return c.body(null, 204);
});

async function currentTurn(session: string): Promise<string> {
  const turn = (await client.session(session))?.current_turn;
  if (!turn) throw new HTTPException(409, { message: "The reply has already ended." });
  return turn;
}

/**
 * Returns the notice for a turn that ended without a reply. The budget notice is needed here because an overdrawn budget fails
 * the turn before it starts, so the agent cannot tell the user.
 */
function errorText({ error }: { error: { code: string } | null }): string {
  return error?.code === "budget_exhausted" ? "You have used up this month's allowance." : "This message has got no reply.";
}

app.onError((error, c) => {
  if (error instanceof HTTPException) return error.getResponse();
  if (error instanceof ProblemError && error.code === "session_busy") return c.text("Another reply is still running.", 409);
  console.error(error.message);
  const isRejected = error instanceof SyntaxError || (error instanceof ProblemError && error.status < 429);
  return isRejected ? c.text("The request was rejected.", 400) : c.text("The assistant is unavailable.", 503);
});

app.use(serveStatic({ root: `${import.meta.dirname}/public` }));
serve({ fetch: app.fetch, hostname: "127.0.0.1", port: Number(process.env.PORT ?? 8000) }, ({ port }) =>
  console.log(`Open http://127.0.0.1:${port}`),
);
