// The cases of rules.test.ts in which the provider refuses a history, or does not end a response normally.

import assert from "node:assert/strict";
import { CLOSED, DONE, HELLO, REFUND, REFUNDED } from "./cases.ts";
import { type Conversation, client } from "./conversation.ts";
import { BILLED, type Reply } from "./provider.ts";

const TOO_LONG: Reply = { status: 400, message: "prompt is too long: 210000 tokens > 200000 maximum" };
const BAD_CALL: Reply = { status: 400, message: "Tool call id was a but must be a-z, A-Z, 0-9, with a length of 9." };
const REFUSED: Reply = { text: "Well, first", finishReason: "content_filter" };
const LEFT_OUT = "(The provider has refused this text, so it is left out.)";
const turnsOf = (...prompts: string[]) => prompts.flatMap((prompt) => [`user: ${prompt}`, "assistant: Done."]);
const warningsOf = async (chat: Conversation) => new Set((await client.get(chat.turn)).warnings?.map(({ code }) => code));

async function sayAll(chat: Conversation, ...prompts: string[]): Promise<void> {
  for (const prompt of prompts) await chat.say(prompt, DONE);
}

export const REFUSAL_CASES: Record<string, (chat: Conversation) => Promise<void>> = {
  async "11: a history that is too long loses its older half, but the session keeps it"(chat) {
    await sayAll(chat, "1", "2", "3", "4");
    assert.deepEqual(await chat.say("5", TOO_LONG, DONE), ["Done."]);
    assert.deepEqual([await warningsOf(chat), await chat.spent()], [new Set(["history_reduced"]), 5 * BILLED]);
    assert.deepEqual(await chat.memory(), turnsOf("3", "4", "5"));
    assert.equal((await chat.records()).length, 6);
  },
  async "11: an error inside a stream counts like its status"(chat) {
    await sayAll(chat, "1", "2");
    // The agent for the AI SDK has `attempts: 1`.
    if (chat.type !== "ai-sdk") chat.replies.push({ status: 429, message: "Please try again later.", isInStream: true });
    assert.deepEqual(await chat.say("3", { ...TOO_LONG, isInStream: true }, DONE), ["Done."]);
    assert.equal(await chat.spent(), 3 * BILLED);
    assert.deepEqual(await chat.memory(), turnsOf("2", "3"));
  },
  async "12: no call runs after a response that has not ended normally"(chat) {
    for (const finishReason of ["length", "content_filter", "a_new_reason"]) {
      await chat.say("Look", { calls: ["lookup", "lookup"], finishReason }, DONE);
      chat.replies.length = 0;
      assert.deepEqual(chat.ran, [], finishReason);
    }
    assert.equal(await chat.spent(), chat.requests.length * BILLED);
    assert.deepEqual(await chat.say("Look", { calls: ["lookup"] }, DONE), ["lookup output-available", "Done."]);
  },
  async "12: a framework's reply with an incomplete call fails, and its prompt is remembered"(chat) {
    if (chat.type.endsWith("-loop")) return;
    for (const finishReason of ["length", "a_new_reason"]) {
      await chat.say(finishReason, { calls: ["lookup"], finishReason });
      assert.equal(chat.ending, "failed", finishReason);
    }
    assert.equal(chat.requests.length, 2);
    assert.match(String(await chat.memory()), /user: length.*user: a_new_reason/s);
  },
  async "6: a refusal after a few words is shown, but forgotten"(chat) {
    await chat.say("Hello", DONE);
    assert.deepEqual([await chat.say("Forbidden", REFUSED), chat.ending], [["Well, first"], "refused"]);
    assert.deepEqual(await chat.memory(), HELLO);
  },
  async "6: a refusal after a call keeps that call, and a second one drops the texts around it"(chat) {
    await chat.say("Forbidden", { calls: ["lookup"] }, REFUSED);
    assert.equal(chat.ending, "refused");
    await chat.say("Harmless", REFUSED);
    assert.deepEqual(chat.requests.at(-1), ["user: Forbidden", "call: lookup", "tool: lookup done", CLOSED, "user: Harmless"]);
    assert.deepEqual(await chat.memory(), [`user: ${LEFT_OUT}`, "call: lookup", `tool: ${LEFT_OUT}`, `assistant: ${LEFT_OUT}`]);
  },
  async "11: a reduction that has not helped is not kept"(chat) {
    await sayAll(chat, "1", "2", "3", "4");
    await chat.say("A whole book", ...Array(3).fill(TOO_LONG));
    assert.deepEqual([chat.ending, chat.requests.slice(4).map(({ length }) => length)], ["refused", [9, 5, 3, 1]]);
    assert.deepEqual(await chat.memory(), turnsOf("1", "2", "3", "4"));
  },
  async "11: a summary is left out last"(chat) {
    await chat.say("Hello", DONE);
    chat.options.data = { processor: "summarise" };
    await chat.say("1", { text: "SUMMARY" }, DONE);
    chat.options.data = {};
    await sayAll(chat, "2", "3", "4");
    await chat.say("5", TOO_LONG, DONE);
    assert.deepEqual(await chat.memory(), ["system: SUMMARY", ...turnsOf("1", "4", "5")]);
  },
  async "11: a refusal in mid-reply repeats no tool"(chat) {
    await sayAll(chat, "1", "2");
    await chat.start("Refund", REFUND, TOO_LONG, DONE);
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["refund output-available", "Done."]);
    assert.deepEqual([chat.ran, chat.ending], [["refund"], undefined]);
    const memory = await chat.memory();
    assert.deepEqual([memory.slice(0, 5), memory.at(-1)], [[...turnsOf("2"), ...REFUNDED], "assistant: Done."]);
  },
  async "11: calls that the provider refuses become text, and later calls do not"(chat) {
    await chat.say("Look", { calls: ["lookup"] }, DONE);
    const isRefused = (lines: string[] = []) => lines.includes("call: lookup");
    // The first reduction is skipped if it would send the same request again.
    chat.refuses = (lines) => (isRefused(lines) ? BAD_CALL : undefined);
    assert.deepEqual(await chat.say("Hello", DONE), ["Done."]);
    assert.match(String(chat.requests.at(-1)?.[1]), /^assistant: \(A call of lookup with .*42/);
    assert.doesNotMatch(String(chat.requests.at(-1)), /lookup done/, "a filter of tools' results would not see it there");
    chat.refuses = undefined;
    await chat.say("Again", { calls: ["lookup"] }, DONE);
    assert.deepEqual((await chat.memory()).slice(2, 7), [...HELLO, "user: Again", "call: lookup", "tool: lookup done"]);
  },
  async "11: a refusal about content, a key or credit is sent once"(chat) {
    await chat.say("Look", { calls: ["lookup"] }, DONE);
    const refusals = [
      { status: 400, message: "messages.2: the prompt was flagged as violating our usage policy" },
      { status: 400, message: "The response was filtered due to the prompt triggering the content management policy." },
      { status: 400, message: "API key not valid." },
      { status: 401, message: "The signature of the request is invalid." },
      { status: 400, message: "Your credit balance is too low." },
      { status: 429, message: "You exceeded your current quota (insufficient_quota)." },
    ];
    for (const refusal of refusals) {
      await chat.say("Hello", refusal);
      assert.equal(chat.ending, "refused", refusal.message);
    }
    assert.equal(chat.requests.length, 2 + refusals.length);
  },
  async "11: a tool's name or a link does not hide the cause"(chat) {
    await sayAll(chat, "1", "2", "3", "4");
    const refusals = [
      { status: 413, message: "Request too large. Upgrade at https://console.example.com/settings/billing" },
      { status: 400, message: "Function call `default_api:balance` of get_payment is missing a thought_signature." },
    ];
    for (const refusal of refusals) assert.deepEqual(await chat.say("Hello", refusal, DONE), ["Done."]);
  },
  async "11: a rate limit or an unknown model costs no history"(chat) {
    await sayAll(chat, "1", "2");
    for (const prompt of ["3", "4"]) await chat.say(prompt, { status: 404, message: "The model does not exist." });
    assert.equal(chat.requests.length, 4);
    await chat.say("5", { status: 429, message: "Please reduce the prompt length, or try again later." }, DONE);
    assert.deepEqual(chat.requests.at(-1), [...turnsOf("1", "2"), "user: 5"]);
  },
  async "11: a history that is refused without a reason costs one message"(chat) {
    await sayAll(chat, "Poison", "2");
    chat.refuses = (lines) => (lines.includes("user: Poison") ? { status: 400 } : undefined);
    assert.deepEqual([await chat.say("3"), chat.ending], [[], "refused"]);
    assert.deepEqual(await chat.say("4", DONE), ["Done."]);
    assert.deepEqual(await chat.memory(), turnsOf("2", "4"));
  },
  async "11: code with an effect of its own is not run again"(chat) {
    await sayAll(chat, "1", "2");
    chat.options.data = { processor: "act" };
    await chat.say("3", TOO_LONG);
    assert.deepEqual([chat.ending, chat.ran], ["refused", ["audit"]]);
  },
};
