// The replies, messages and actions that the cases of rules.test.ts and kills.test.ts share.

import assert from "node:assert/strict";
import { until } from "../support.ts";
import { type Conversation, client } from "./conversation.ts";
import type { Reply } from "./provider.ts";

export const DONE: Reply = { text: "Done." };
export const REFUND: Reply = { calls: ["refund"] };
export const STORY: Reply = { text: "Once upon a time", end: "hang" };
export const REFUNDED = ["user: Refund", "call: refund", "tool: refund done"];
/** The end of a remembered reply that has ended early after a call. */
export const CLOSED = "assistant: (The reply ends here.)";
export const HELLO = ["user: Hello", "assistant: Done."];

export const file = (bytes: Buffer, mediaType = "image/png") =>
  ({ type: "file", mediaType, filename: "größe.png", url: `data:${mediaType};base64,${bytes.toString("base64")}` }) as const;

export async function answerInInbox(chat: Conversation, value: boolean): Promise<void> {
  const question = await until(async () => (await client.get(chat.turn)).questions?.[0]);
  assert.equal((await chat.routes.answer(chat.turn, `${chat.turn}:${question.id}`, true)).status, 404);
  assert.equal(chat.page.questionId, undefined);
  await client.answer(chat.turn, question.id, value);
}
