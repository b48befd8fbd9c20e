// Streams a task's reply to `useChat`, and passes the page's answers to the task's questions.

import type { Client } from "../client.ts";
import { ProblemError } from "../errors.ts";
import { isRecord } from "../json.ts";
import type { Abortable } from "../link.ts";
import { ITEMS_MIN, isChatTask, isTurnRecord } from "../turns/records.ts";
import type { Chunk } from "./parts.ts";
import { type End, FOR_PAGE, Reply } from "./reply.ts";

/** The interval of keep-alives. Without them, a proxy would close an idle stream, for example while a question is open. */
const KEEP_ALIVE_MS = 15_000;
const HEADERS = {
  "content-type": "text/event-stream",
  "cache-control": "no-cache",
  "x-vercel-ai-ui-message-stream": "v1",
  "x-accel-buffering": "no",
};

export interface ChatOptions {
  /** Returns the text that the page gets if the task or its reply fails. The default hides the error, whose message may be confidential. */
  errorText?: (end: End) => string;
}

/**
 * Returns the response for `useChat`. It streams the task's whole output as one assistant message with the task's id.
 *
 * Call it again with the same task to resume after a reload. If there is no such task, the response has the status 204, which
 * tells `useChat` that there is nothing to resume.
 */
export async function chatResponse(
  client: Client,
  taskId: string | null | undefined,
  { errorText }: ChatOptions = {},
): Promise<Response> {
  const exists = taskId && (await unlessMissing(client.get(taskId).then(() => true)));
  if (!exists) return new Response(null, { status: 204 });
  const reply = new Reply(errorText ?? (() => "The reply could not be completed."));
  const closed = new AbortController();
  const events = client.follow(taskId, { descendants: true, signal: closed.signal });
  const encoder = new TextEncoder();
  const body = new ReadableStream<Uint8Array>({
    start: (stream) => stream.enqueue(encoder.encode(frames(reply.start(taskId)))),
    async pull(stream) {
      const timer = setInterval(() => closed.signal.aborted || stream.enqueue(encoder.encode(":\n\n")), KEEP_ALIVE_MS);
      try {
        for (let text = ""; text === "";) {
          const { done, value } = await events.next();
          const isCancelled = !done && value.type === "end" && value.status === "cancelled";
          if (isCancelled) value.result ??= await unlessMissing(storedReply(client, taskId));
          text = done ? "data: [DONE]\n\n" : frames(reply.take(value));
          if (text !== "") stream.enqueue(encoder.encode(text));
          if (done) stream.close();
        }
      } finally {
        clearInterval(timer);
      }
    },
    cancel: () => closed.abort(),
  });
  return new Response(body, { headers: HEADERS });
}

export async function unlessMissing<T>(request: Promise<T>): Promise<T | undefined> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof ProblemError && error.status === 404) return undefined;
    throw error;
  }
}

/** Returns the reply of a chat turn that was stopped in a wait. Such a turn stores its record, but has no result. */
async function storedReply(client: Client, taskId: string): Promise<unknown> {
  const task = await client.get(taskId);
  if (!task?.session || !isChatTask(task)) return undefined;
  const { items } = await client.sessionItems(task.session, { last: ITEMS_MIN });
  return items
    .filter(isTurnRecord)
    .find(({ turn }) => turn === task.id)
    ?.messages.at(-1);
}

function frames(chunks: Chunk[]): string {
  return chunks.map((chunk) => `data: ${JSON.stringify(chunk, forBrowser)}\n\n`).join("");
}

/** A JSON replacer that turns big integers into strings, and renames keys that `useChat` rejects, such as `__proto__`. */
export function forBrowser(_key: string, value: unknown): unknown {
  if (typeof value === "bigint") return String(value);
  if (!isRecord(value)) return value;
  const isRefused = ([name, item]: [string, unknown]): boolean =>
    name === "__proto__" || (name === "constructor" && isRecord(item) && Object.hasOwn(item, "prototype"));
  const entries = Object.entries(value);
  return entries.some(isRefused)
    ? Object.fromEntries(entries.map((entry) => [entry[0] + (isRefused(entry) ? "_" : ""), entry[1]]))
    : value;
}

/**
 * Answers an approval or a question of the task's reply. `id` is the `approval.id` or the `id` of its part, as the page sends it.
 *
 * Throws `ProblemError` with the status 404 unless the task or one of its descendants has asked the page that
 * question, and with 409 if it is no longer open.
 */
export async function answerChat(
  client: Client,
  taskId: string,
  id: string,
  value: unknown,
  options: { by?: string } & Abortable = {},
): Promise<void> {
  const [, asker = "", question] = /^([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}):([1-9]\d{0,9})$/.exec(String(id)) ?? [];
  const refuse = (status: number, code: string, detail: string): ProblemError =>
    new ProblemError(`answerChat(${JSON.stringify(taskId)})`, { type: "about:blank", title: code, status, code, detail });
  const unknown = refuse(404, "not_found", "the reply has no such question. Pass the id that came with the question");
  if (asker === "") throw unknown;
  let task = await client.get(asker, options);
  const asked = task.questions?.find((one) => one.id === Number(question));
  while (task.id !== taskId.toLowerCase()) {
    if (task.parent_task_id === null) throw unknown;
    task = await client.get(task.parent_task_id, options);
  }
  if (asked === undefined) throw refuse(409, "conflict", "the question is no longer open, so the answer was not used");
  if (!asked.prompt || !asked.name.startsWith(FOR_PAGE)) throw unknown;
  await client.answer(asker, Number(question), value, options);
}
