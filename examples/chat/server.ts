// The routes of the support assistant. They keep no state, so the server can restart in the middle of a reply.

import { writeSync } from "node:fs";
import { serve } from "@hono/node-server";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { csrf } from "hono/csrf";
import { HTTPException } from "hono/http-exception";
import { Client, ProblemError } from "taskquorum";
import { answerChat, chatMessages, chatResponse, submitChat } from "taskquorum/chat";
import { type Account, ENDINGS, FILE_MEGABYTES_MAX, type Message, TEXT_CHARACTERS_MAX } from "./protocol.ts";
import { signIn } from "./sign-in.ts";

const PAGE_TURNS = 10;
const TITLE_CHARACTERS_MAX = 60;
const FILE_BYTES_MAX = FILE_MEGABYTES_MAX << 20;
/** A pipe to run.py, which passes it only with the scripted model and the temporary cluster. */
const KILL_FD = process.env.CHAT_KILL_FD;

const client = new Client();
const app = new Hono<{ Variables: { customer: string; session: string } }>();

app.use(csrf(), bodyLimit({ maxSize: 2 * FILE_BYTES_MAX }), async (c, next) => {
  c.set("customer", signIn(c));
  await next();
});

// No route takes a task's id, and a session's name starts with its customer, so nobody can reach another's conversation.
app.use("/api/chat/:chat/*", async (c, next) => {
  c.set("session", `${c.var.customer}/${c.req.param("chat")}`);
  await next();
});

app.get("/api/account", async (c) => {
  const prefix = `${c.var.customer}/`;
  const sessions = await client.sessions({ prefix, order: "used", limit: 100 });
  const { units, currency = "USD" } = await client.budgets.get(`support/${c.var.customer}`);
  const account: Account = {
    conversations: sessions.items.map(({ id, title }) => ({ id: id.slice(prefix.length), title: title ?? "Untitled" })),
    left: { millionths: Math.max(0, units.money.limit - units.money.spent), currency },
    limit: { millionths: units.money.limit, currency },
    canKill: Boolean(KILL_FD),
  };
  return c.json(account);
});

app.get("/api/chat/:chat", async (c) => {
  const before = Number(c.req.query("before")) || null;
  const page = await chatMessages<Message>(client, c.var.session, { last: PAGE_TURNS, before });
  return Response.json({ ...page, messages: await Promise.all(page.messages.map(withCost)) });
});

app.post("/api/chat/:chat", async (c) => {
  const body = await c.req.json<{ title?: unknown } | null>();
  const turn = await submitChat(client, "chat", body, {
    session: c.var.session,
    session_title: shortTitle(body?.title),
    budget: `support/${c.var.customer}`,
    data: { customer: c.var.customer },
    textBytesMax: 4 * TEXT_CHARACTERS_MAX,
    fileBytesMax: FILE_BYTES_MAX,
  });
  return chatResponse(client, turn, { errorText });
});

app.get("/api/chat/:chat/stream", async (c) => {
  const session = await client.session(c.var.session);
  return chatResponse(client, session?.current_turn, { errorText });
});

app.get("/api/chat/:chat/revision", async (c) => {
  const after = Number(c.req.query("after")) || 0;
  const { signal } = c.req.raw;
  try {
    const session = await client.waitForSession(c.var.session, after, { signal });
    return c.json(session?.revision ?? 0);
  } catch (error) {
    if (signal.aborted) return c.body(null, 204);
    throw error;
  }
});

app.post("/api/chat/:chat/answer", async (c) => {
  const body = await c.req.json<{ id?: unknown; approved?: unknown } | null>();
  await answerChat(client, await currentTurn(c.var.session), String(body?.id), body?.approved === true, { by: c.var.customer });
  return c.body(null, 204);
});

app.post("/api/chat/:chat/stop", async (c) => {
  await client.cancel(await currentTurn(c.var.session));
  return c.body(null, 204);
});

if (KILL_FD) {
  app.post("/api/kill-agent", (c) => {
    writeSync(Number(KILL_FD), "\n");
    return c.body(null, 204);
  });
}

async function currentTurn(session: string): Promise<string> {
  const turn = (await client.session(session))?.current_turn;
  if (!turn) throw new HTTPException(409, { message: "The reply has already ended." });
  return turn;
}

/** A reply has the id of its task. It gets no cost if it was imported, or if retention has deleted the task. */
async function withCost(message: Message): Promise<Message> {
  if (message.role !== "assistant") return message;
  try {
    const [{ total, currency }, { steps }] = await Promise.all([client.cost(message.id), client.get(message.id)]);
    const cost = { millionths: total.money ?? 0, currency };
    const lost = { millionths: steps?.cost_unrecorded.money ?? 0, currency };
    return { ...message, metadata: { ...message.metadata, cost, lost } };
  } catch (error) {
    if (error instanceof ProblemError) return message;
    throw error;
  }
}

function shortTitle(title: unknown): string | undefined {
  if (typeof title !== "string") return undefined;
  const line = title.replace(/[\s\p{Cc}]+/gu, " ").trim();
  return line.slice(0, TITLE_CHARACTERS_MAX).toWellFormed() || undefined;
}

function errorText({ error }: { error: { code: string } | null }): string {
  return error?.code === "budget_exhausted" ? ENDINGS.budget_exhausted : ENDINGS.failed;
}

app.onError((error, c) => {
  if (error instanceof HTTPException) return error.getResponse();
  if (error instanceof ProblemError && error.code === "session_busy") return c.text("Another reply is still running.", 409);
  console.error(error.message);
  const isRejected = error instanceof SyntaxError || (error instanceof ProblemError && error.status < 429);
  return isRejected ? c.text("The request was rejected.", 400) : c.text("The assistant is unavailable.", 503);
});

app.use(serveStatic({ root: `${import.meta.dirname}/public` }));
serve({ fetch: app.fetch, hostname: "127.0.0.1", port: Number(process.env.PORT || 8000) }, ({ port }) =>
  console.log(`Open http://127.0.0.1:${port}`),
);
