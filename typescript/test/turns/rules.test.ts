// Runs the rules of docs/reference/chat.md against every adapter. Each case checks the page against the stored messages.
// The frameworks need their own network namespace, so tests/integrations/test_chat_rules.py starts this file.
// Set SHOW_AGENTS=1 to see the agents' output, and ADAPTERS to select columns.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { describe, test } from "node:test";
import type * as wire from "../../src/wire.ts";
import { until } from "../support.ts";
import { answerInInbox, CLOSED, DONE, file, HELLO, REFUND, REFUNDED, STORY } from "./cases.ts";
import { ADAPTERS, Conversation, client, inConversation, site } from "./conversation.ts";
import { BILLED } from "./provider.ts";
import { REFUSAL_CASES } from "./refusal-cases.ts";

const user = (parts: unknown[], id: unknown = "m1") => ({ id, role: "user", parts });
const text = (value: string) => ({ type: "text", text: value });
const OPERATOR = { id: "operator", role: "assistant", parts: [text("I am here.")] };
const stepsOf = async (id: string) => (await client.request<wire.StepPage>("GET", `/tasks/${id}/steps`)).items;

function assertBetween(value: number, least: number, most: number): void {
  assert.ok(least <= value && value <= most, `${value} is not between ${least} and ${most}`);
}

const CASES: Record<string, (chat: Conversation) => Promise<void>> = {
  async "1: a reload in mid-reply gives the same message"(chat) {
    await chat.say("Hello", DONE);
    await chat.start("Refund", { text: "One moment.", ...REFUND }, DONE);
    await chat.shows("refund approval-requested");
    await chat.reload();
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["One moment.", "refund output-available", "Done."]);
    assert.equal((await chat.records()).length, 2);
    assert.equal(await chat.spent(), 3 * BILLED);
  },
  async "2: parts appear in order, and only listed outputs are shown"(chat) {
    await chat.start("Refund", { reasoning: "Let me think.", text: "Looking.", calls: ["lookup"] }, REFUND, DONE);
    await chat.shows("refund approval-requested");
    assert.deepEqual(
      chat.page.parts.map(({ type }) => type),
      ["reasoning", "text", "tool-lookup", "tool-refund"],
    );
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), [
      "Let me think.",
      "Looking.",
      "lookup output-available",
      "refund output-available",
      "Done.",
    ]);
    assert.match(chat.received, /refund done/);
    assert.doesNotMatch(chat.received, /lookup done/);
    assert.ok((await chat.memory()).includes("tool: lookup done"));
  },
  async "2: a repeated call id gets a suffix, and its own approval"(chat) {
    const again = { ...REFUND, callId: "call_0" };
    await chat.start("Refund", again, again, DONE);
    await chat.answer(true);
    await chat.shows("refund output-available");
    await chat.answer(false);
    assert.deepEqual(await chat.finish(), ["refund output-available", "refund output-denied", "Done."]);
    assert.deepEqual(chat.ran, ["refund"]);
  },
  async "2: parallel calls with one id are both shown"(chat) {
    const shown = await chat.say("Look", { calls: ["lookup", "lookup"], callId: "call_0" }, DONE);
    assert.deepEqual(shown, ["lookup output-available", "lookup output-available", "Done."]);
  },
  async "2: an invalid call is an error, and a large output is whole"(chat) {
    chat.outputs.set("refund", "ü".repeat(100_000));
    await chat.start("Refund", { calls: ["lookup", "unknown"], input: { order: "x" } }, REFUND, DONE);
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["lookup output-error", "unknown output-error", "refund output-available", "Done."]);
    assert.ok(JSON.stringify(chat.page.parts).includes("ü".repeat(100_000)));
  },
  async "2: a source that a tool has shown stays in the reply"(chat) {
    await chat.say("Returns?", { calls: ["cite"] }, { calls: ["cite"] }, DONE);
    const source = { type: "source-url", sourceId: "1", url: "https://example.com/returns", title: "Returns" };
    assert.deepEqual(
      (await chat.records())[0]?.messages[1]?.parts.filter(({ type }) => type === "source-url"),
      [source],
    );
  },
  async "2: an emoji that is split over two deltas reaches the page whole"(chat) {
    await chat.start("Hello", { text: "Hi \ud83d|\ude00!", end: "hang" });
    await chat.shows("Hi 😀!");
    assert.deepEqual(await chat.stop(), ["Hi 😀!"]);
  },
  async "5: the page learns that the provider is overloaded"(chat) {
    if (chat.type === "ai-sdk") return assert.deepEqual([await chat.say("Hello", { status: 503 }), chat.ending], [[], "failed"]);
    chat.refuses = () => ({ status: 503 });
    await chat.start("Hello", DONE);
    await until(() => (chat.page.lastMessage?.metadata as { waiting?: string } | undefined)?.waiting === "provider");
    chat.refuses = undefined;
    assert.deepEqual(await chat.finish(), ["Done."]);
  },
  async "3: a model call after a stopped turn does not cost its reply"(chat) {
    chat.options.data = { title: true };
    await chat.start("Story", STORY, { text: "A title" });
    await chat.shows("Once upon a time");
    await client.cancel(chat.turn);
    await client.wait(chat.turn);
    assert.match(JSON.stringify((await chat.records())[0]?.messages), /Once upon a time/);
  },
  async "3: a sub-agent is charged but not shown"(chat) {
    const shown = await chat.say("Refund", { calls: ["consult"] }, { reasoning: "INTERNAL", text: "INTERNAL" }, DONE);
    assert.deepEqual(shown, ["consult output-available", "Done."]);
    assert.doesNotMatch(chat.received, /INTERNAL/);
    assert.equal(await chat.spent(), 3 * BILLED);
  },
  async "4: the approval of an unlisted tool stays in the inbox"(chat) {
    await chat.start("Credit", { calls: ["credit"] }, DONE);
    await answerInInbox(chat, false);
    assert.deepEqual(await chat.finish(), ["credit output-denied", "Done."]);
    assert.match(String((await chat.memory())[2]), /^tool: .*(declined|denied|rejected|not approved)/);
    assert.deepEqual(chat.ran, []);
  },
  async "4: a tool can ask a question of its own"(chat) {
    await chat.start("Ask", { calls: ["escalate"] }, DONE);
    await client.wait(chat.turn, { until: "input_required" });
    await answerInInbox(chat, true);
    assert.deepEqual(await chat.finish(), ["escalate output-available", "Done."]);
    assert.equal(chat.requests.at(-1)?.at(-1), "tool: true");
  },
  async "4: a stop withdraws an approval"(chat) {
    await chat.start("Refund", REFUND);
    await client.wait(chat.turn, { until: "input_required" });
    assert.deepEqual(await chat.stop(), ["refund output-denied"]);
    assert.match(String((await chat.memory()).at(-2)), /did not happen/);
    assert.deepEqual(chat.ran, []);
  },
  async "5: a stop keeps the partial text and the finished calls"(chat) {
    await chat.start("Look", { calls: ["lookup"] }, STORY);
    await chat.shows("Once upon a time");
    assert.deepEqual(await chat.stop(), ["lookup output-available", "Once upon a time"]);
    assert.deepEqual([chat.ending, chat.page.error], ["stopped", undefined]);
    assert.deepEqual(await chat.memory(), ["user: Look", "call: lookup", "tool: lookup done", "assistant: Once upon a time"]);
  },
  async "5: a stop interrupts an ordinary tool"(chat) {
    chat.hold("lookup");
    await chat.start("Look", { calls: ["lookup"] });
    await chat.runs("lookup");
    assert.deepEqual(await chat.stop(), ["lookup output-error"]);
    assert.match(String((await chat.memory()).at(-2)), /interrupted.*may have happened/);
  },
  async "5: a stop lets an effect finish"(chat) {
    const release = chat.hold("refund");
    await chat.start("Refund", REFUND);
    await chat.answer(true);
    await chat.runs("refund");
    await client.cancel(chat.turn);
    // The agent gets its messages in order, so it has seen the stop when it has replied in another conversation.
    await new Conversation(chat.adapter).say("Hello", DONE);
    release();
    assert.deepEqual(await chat.finish(), ["refund output-available"]);
    assert.deepEqual([chat.ending, chat.requests.length], ["stopped", 1]);
    assert.deepEqual(await chat.memory(), [...REFUNDED, CLOSED]);
  },
  async "5: an effect that outlasts a stop may have happened"(chat) {
    chat.hold("refund");
    await chat.start("Refund", REFUND);
    await chat.answer(true);
    await chat.runs("refund");
    assert.deepEqual(await chat.stop(), ["refund output-error"]);
    assert.match(String((await chat.memory()).at(-2)), /may have happened/);
  },
  async "5: a turn that is stopped before it starts keeps its prompt"(chat) {
    await chat.say("Hello", DONE);
    chat.type = "without-agent";
    await chat.start("Order 42");
    await client.cancel(chat.turn);
    await chat.reload();
    chat.type = chat.adapter.type;
    assert.deepEqual([chat.page.messages.length, chat.ending], [4, "stopped"]);
    assert.deepEqual(await chat.memory(), [...HELLO, "user: Order 42"]);
  },
  async "5: a failed reply is kept, logged and found"(chat) {
    await chat.start("Refund", REFUND, { status: 500 });
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["refund output-available"]);
    assert.deepEqual([chat.ending, chat.page.error?.message], ["failed", "The reply could not be completed."]);
    assert.doesNotMatch(chat.received, /private reason/);
    assert.match(await chat.log(), /Traceback.*private reason|private reason.* at /s);
    const failed = chat.turn;
    assert.deepEqual(await chat.memory(), [...REFUNDED, CLOSED]);
    const { items } = await client.list({ session: chat.session, warning: "reply_failed" });
    assert.deepEqual(
      items.map(({ id, status }) => [id, status]),
      [[failed, "completed"]],
    );
  },
  async "5: an exhausted budget keeps a refund"(chat) {
    await chat.limit(10_000);
    chat.outputs.set("refund", `Receipt: ${"line ".repeat(20_000)}`);
    chat.options.data = { after: true };
    await chat.start("Refund", REFUND);
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["refund output-available"]);
    assert.deepEqual([chat.ending, chat.page.status, chat.ran], ["budget_exhausted", "error", ["refund", "after"]]);
    await chat.limit(1_000_000);
    assert.match(String((await chat.memory()).at(-2)), /^tool: Receipt/);
  },
  async "5: a budget that is overdrawn during an approval keeps the reply"(chat) {
    await chat.start("Refund", REFUND);
    await client.wait(chat.turn, { until: "input_required" });
    await chat.limit(1);
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["refund output-available"]);
    assert.deepEqual([chat.ending, await chat.spent()], ["budget_exhausted", BILLED]);
  },
  async "5: a budget that a sub-agent exhausts ends the reply"(chat) {
    const release = chat.hold("lookup");
    await chat.limit(2_900);
    await chat.start("Check", { calls: ["consult", "lookup"], billed: 2_000 });
    await chat.shows("consult output-error");
    release();
    assert.deepEqual(await chat.finish(), ["consult output-error", "lookup output-available"]);
    assert.equal(chat.ending, "budget_exhausted");
  },
  async "6: a refused prompt is forgotten, with the unanswered ones before it"(chat) {
    await chat.say("Hello", DONE);
    await chat.say("Too long", { status: 500 });
    assert.deepEqual(await chat.say("Are you there?", { status: 400 }), []);
    assert.deepEqual(chat.requests.at(-1), [...HELLO, "user: Too long", "user: Are you there?"]);
    assert.deepEqual([chat.ending, await chat.spent()], ["refused", BILLED]);
    assert.deepEqual(await chat.memory(), HELLO);
  },
  async "6: a filtered prompt is forgotten"(chat) {
    await chat.say("Forbidden", { finishReason: "content_filter" });
    assert.equal(chat.ending, "refused");
    assert.deepEqual(await chat.memory(), []);
  },
  async "6: an oversized result and a blank text do not block the chat"(chat) {
    chat.outputs.set("lookup", "x".repeat(100_000));
    await chat.say("Look", { text: "\n\n", calls: ["lookup"] }, { status: 400 });
    assert.deepEqual(await chat.memory(), ["user: Look", "call: lookup", `tool: ${"x".repeat(7_000)}… (cut)`, CLOSED]);
  },
  async "6: a prompt that the budget refuses is forgotten"(chat) {
    await chat.limit(5_000);
    await chat.say("word ".repeat(20_000));
    assert.equal(chat.ending, "budget_exhausted");
    assert.deepEqual(await chat.memory(), []);
  },
  async "6: a prompt that a guardrail rejects never reaches the model"(chat) {
    chat.options.data = { processor: "reject" };
    await chat.say("Forbidden");
    assert.equal(chat.ending, "refused");
    chat.options.data = {};
    assert.deepEqual(await chat.memory(), []);
  },
  async "6: an unsupported file costs nothing and does not block the chat"(chat) {
    await chat.say({ text: "Read this", files: [file(randomBytes(100), "application/x-unknown")] });
    assert.deepEqual([chat.ending, await chat.spent()], ["refused", 0]);
    assert.deepEqual(await chat.memory(), []);
  },
  async "6: an imported file that cannot be sent fails only one turn"(chat) {
    const messages = [user([file(randomBytes(100), "application/x-unknown")]), OPERATOR];
    await client.updateSession(chat.session, { append: [{ chat: 1, messages }] });
    await chat.reload();
    await chat.say("Hello");
    assert.deepEqual(await chat.memory(), ["user: (An attached file is not available.)", "assistant: I am here."]);
  },
  ...REFUSAL_CASES,
  async "7: a window can move several turns at a time"(chat) {
    chat.options.data = { turns: 4, windowStep: 3 };
    for (let turn = 1; turn <= 9; turn++) await chat.say(String(turn), DONE);
    assert.deepEqual(
      chat.requests.map(([oldest]) => oldest?.replace("user: ", "")),
      ["1", "1", "1", "1", "1", "4", "4", "4", "7"],
    );
  },
  async "7: the window counts whole turns, and a page counts back"(chat) {
    await chat.say("Hello", DONE);
    await chat.say("Look", ...Array(12).fill({ calls: ["lookup"] }), DONE);
    chat.options.data = { turns: 1 };
    const memory = await chat.memory();
    assert.deepEqual([memory[0], memory.length], ["user: Look", 26]);
    const newest = await chat.messages({ last: 2 });
    const oldest = await chat.messages({ last: 2, before: newest.before });
    assert.deepEqual([...oldest.messages, ...newest.messages], (await chat.messages()).messages);
    assert.deepEqual([newest.messages.length, oldest.before], [4, null]);
  },
  async "7: an unanswered prompt is remembered once"(chat) {
    await chat.say("Anyone?", { status: 500 });
    await chat.say("Hello", DONE);
    assert.deepEqual(await chat.memory(), ["user: Anyone?", ...HELLO]);
  },
  async "8: a processor sees the history, and only new messages are stored"(chat) {
    await chat.say("Card 4111", DONE);
    chat.options.data = { processor: "mask" };
    await chat.say("Look", { calls: ["lookup"] }, DONE);
    assert.deepEqual(chat.requests.at(-1), [
      "user: Card ****",
      "assistant: Done.",
      "user: Look",
      "call: lookup",
      "tool: lookup done",
    ]);
    assert.deepEqual(
      (await chat.records()).map(({ memory }) => memory?.items?.length),
      [2, 4],
    );
  },
  async "8: a summary replaces the memory until an edit goes back before it"(chat) {
    await chat.say("Hello", DONE);
    chat.options.data = { processor: "summarise" };
    await chat.say("Second", { text: "SUMMARY" }, DONE);
    assert.deepEqual(chat.requests[1], ["user: Summarise 3 messages."]);
    chat.options.data = {};
    await chat.say("Hello", DONE);
    assert.deepEqual(await chat.memory(), ["system: SUMMARY", "user: Second", "assistant: Done.", ...HELLO]);
    assert.doesNotMatch(chat.received, /SUMMARY/);
    await chat.say({ text: "Edited", messageId: chat.page.messages[2]?.id }, DONE);
    assert.deepEqual(chat.requests.at(-1), [...HELLO, "user: Edited"]);
  },
  async "8: a stop keeps a summary"(chat) {
    const image = file(randomBytes(100));
    await chat.say("Hello", DONE);
    chat.options.data = { processor: "summarise" };
    await chat.start({ text: "Story", files: [image] }, { text: "SUMMARY" }, STORY);
    await chat.shows("Once upon a time");
    await chat.stop();
    chat.options.data = {};
    assert.deepEqual(await chat.memory(), [
      "system: SUMMARY",
      `user: ${image.url}`,
      "user: Story",
      "assistant: Once upon a time",
    ]);
  },
  async "9: regenerate replaces the reply"(chat) {
    await chat.say("Joke", { text: "First." });
    for (const joke of ["Second.", "Third."]) {
      chat.replies.push({ text: joke });
      await chat.page.regenerate();
      assert.deepEqual(await chat.finish(), [joke]);
    }
    assert.deepEqual(await chat.memory(), ["user: Joke", "assistant: Third."]);
  },
  async "9: a regenerate without any reply replaces nothing"(chat) {
    await chat.say("Hello", DONE);
    await chat.limit(BILLED);
    await chat.page.regenerate();
    assert.equal(chat.ending, "budget_exhausted");
    await chat.limit(1_000_000);
    await chat.reload();
    assert.deepEqual(await chat.memory(), HELLO);
  },
  async "9: an edit beyond the window replaces the later turns when it returns"(chat) {
    for (let turn = 0; turn < 23; turn++) await chat.say("Hello", DONE);
    await chat.start({ text: "Refund", messageId: chat.page.messages[2]?.id }, REFUND, DONE);
    await chat.shows("refund approval-requested");
    assert.equal((await chat.records()).length, 23);
    await chat.reload();
    await chat.answer(true);
    await chat.finish();
    assert.deepEqual(await chat.memory(), [...HELLO, ...REFUNDED, "assistant: Done."]);
  },
  async "9: a regenerate keeps an operator's later message"(chat) {
    await chat.say("Refund", { text: "First." });
    await client.updateSession(chat.session, { append: [{ chat: 1, messages: [OPERATOR] }] });
    await chat.reload();
    await chat.say("Second", DONE);
    await chat.start({ text: "Refund", messageId: chat.page.messages[0]?.id }, REFUND, DONE);
    await chat.shows("refund approval-requested");
    assert.deepEqual((await chat.messages()).messages.slice(1), [OPERATOR]);
    await chat.answer(true);
    await client.wait(chat.turn);
    assert.deepEqual(chat.requests.at(-1), REFUNDED);
    await chat.reload();
    chat.replies.push(DONE);
    await chat.page.regenerate({ messageId: chat.turn });
    await chat.reload();
    assert.deepEqual(chat.page.messages.slice(2), [OPERATOR]);
    assert.deepEqual(await chat.memory(), ["user: Refund", "assistant: Done.", "assistant: I am here."]);
  },
  async "9: an edit removes imported turns, and keeps all other items in their order"(chat) {
    const turn = (id: string) => [user([text("Old")], id), { id: `to ${id}`, role: "assistant", parts: [text("Old.")] }];
    const notes = Array.from({ length: 60 }, (_, number) => ({ chat: 1, messages: [{ ...OPERATOR, id: `note ${number}` }] }));
    const others = [...notes, { role: "assistant", content: "Plain." }, { chat: 1, messages: [user([text("Mail")], "mail")] }];
    const imported = { chat: 1, messages: [...turn("a"), OPERATOR, ...turn("b")] };
    await client.updateSession(chat.session, { append: [imported, { chat: 1, messages: turn("c") }, ...others] });
    chat.replies.push(DONE);
    const submitted = await chat.submit({ message: user([text("Hello")], "a"), messageId: "a" });
    await client.wait((await submitted.json()) as string);
    assert.deepEqual((await chat.records()).slice(1), [{ chat: 1, messages: [OPERATOR] }, ...others]);
    assert.equal((await chat.messages({ last: 100 })).messages.length, 64);
    assert.equal((await chat.messages()).messages.at(-1)?.id, "mail");
  },
  async "9: an edit that cannot keep all other items is refused before its request"(chat) {
    await chat.say("Hello", DONE);
    await client.updateSession(chat.session, { append: Array(1_000).fill("note") });
    const submitted = await chat.submit({ message: chat.page.messages[0], trigger: "regenerate-message" });
    assert.equal((await client.wait((await submitted.json()) as string)).error?.code, "session_too_large");
    assert.deepEqual([chat.requests.length, (await client.session(chat.session))?.item_count], [1, 1_001]);
  },
  async "10: a stopped stream is charged its input, its output and a margin"(chat) {
    await chat.start("Story", STORY);
    await chat.shows("Once upon a time");
    await chat.stop();
    const [, input] = /charged (\d+) input and 54 output tokens/.exec(await chat.log()) ?? [];
    assertBetween(Number(input), 50, 520);
    assert.equal(await chat.spent(), Number(input) + 54);
    assert.equal((await client.get(chat.turn)).steps?.cost_unrecorded.tokens, await chat.spent());
  },
  async "10: so is a sub-agent's stream that has not begun"(chat) {
    await chat.start("Check", { calls: ["consult"] }, { end: "hang" });
    await until(() => chat.requests.length === 2);
    await chat.stop();
    assertBetween((await chat.spent()) - BILLED, 51, 150);
  },
  async "10: an option charges the whole estimate"(chat) {
    chat.options.data = { stopChargesEstimate: true };
    await chat.start("Story", STORY);
    await chat.shows("Once upon a time");
    await chat.stop();
    assertBetween(await chat.spent(), 2_000, 2_500);
    assert.equal((await client.get(chat.turn)).steps?.cost_unrecorded.tokens, await chat.spent());
  },
  async "an operator's message is shown at once, and the next turn remembers it"(chat) {
    await chat.start("Refund", REFUND, DONE);
    await chat.shows("refund approval-requested");
    await client.updateSession(chat.session, { append: [{ chat: 1, messages: [OPERATOR] }] });
    assert.deepEqual((await chat.messages()).messages.at(-1), OPERATOR);
    await chat.reload();
    await chat.answer(true);
    assert.deepEqual(
      chat.page.messages.find(({ id }) => id === "operator"),
      OPERATOR,
    );
    await client.wait(chat.turn);
    assert.deepEqual(chat.requests.at(-1), REFUNDED);
    await chat.reload();
    assert.deepEqual(await chat.memory(), [...REFUNDED, "assistant: Done.", "assistant: I am here."]);
  },
  async "an operator's message follows a turn without a record"(chat) {
    await chat.say("Hello", DONE);
    chat.type = "without-agent";
    await chat.start("Anyone?");
    await client.cancel(chat.turn);
    await client.updateSession(chat.session, { append: [{ chat: 1, messages: [OPERATOR] }] });
    await chat.reload();
    chat.type = chat.adapter.type;
    assert.deepEqual(await chat.memory(), [...HELLO, "user: Anyone?", "assistant: I am here."]);
  },
  async "an operator's message survives a regenerate that was submitted before it"(chat) {
    await chat.say("Hello", { text: "First." });
    chat.replies.push(DONE);
    const blocker = await client.submit("without-agent", null, { session: chat.session });
    chat.options.when_busy = "queue";
    const submitted = await chat.submit({ message: chat.page.messages[0], trigger: "regenerate-message" });
    await client.updateSession(chat.session, { append: [{ chat: 1, messages: [OPERATOR] }] });
    assert.deepEqual((await chat.messages()).messages.slice(1), [OPERATOR]);
    await client.cancel(blocker.id);
    await client.wait((await submitted.json()) as string);
    await chat.reload();
    assert.deepEqual(await chat.memory(), [...HELLO, "assistant: I am here."]);
  },
  async "finished, nested and stopped calls are charged to their model"(chat) {
    await client.budgets.put(chat.budget, { limits: { tokens: 1_000_000 }, split: true });
    await chat.start("Check", { calls: ["consult"] }, DONE, STORY);
    await chat.shows("Once upon a time");
    await chat.stop();
    const { spending } = await client.budgets.get(chat.budget, { split: true });
    assert.deepEqual(spending?.current.lines, [{ task_type: chat.type, model: "gpt-4o", spent: { tokens: await chat.spent() } }]);
  },
  async "an attachment is stored once"(chat) {
    const image = file(randomBytes(300_000));
    await chat.say({ text: "Hello", files: [image] }, DONE);
    const first = chat.turn;
    assert.deepEqual(await chat.memory(), [`user: ${image.url}`, ...HELLO]);
    const stored = JSON.stringify([
      await chat.records(),
      await client.get(first),
      await stepsOf(first),
      await stepsOf(chat.turn),
    ]);
    assertBetween(stored.length, 0, 20_000);
    assert.equal(new Set(stored.match(/"sha256":"\w+"/g)).size, 1);
  },
  async "the history is not copied, and an export or a fork notices an edit"(chat) {
    await chat.say("MARKER 😀", { calls: ["lookup"], input: { order: 42, "\uffff": 1e-7, "😀": [1e21, null, true] } }, DONE);
    await chat.memory();
    const { turn } = chat;
    const steps = await stepsOf(turn);
    assert.doesNotMatch(JSON.stringify(steps), /MARKER/);
    const exported = async () =>
      (await (await site.post(`/history/${turn}`)).json()) as { session_items: object; missing: string[] };
    const body = { from_step: steps.at(-1)?.number };
    const fork = async () => client.wait((await client.request<{ id: string }>("POST", `/tasks/${turn}/fork`, { body })).id);
    assert.match(JSON.stringify((await exported()).session_items), /MARKER/);
    chat.replies.push({ text: "Forked." });
    assert.match(JSON.stringify((await fork()).result), /Forked/);
    await chat.say({ text: "Edited", messageId: chat.page.messages[0]?.id }, DONE);
    assert.match(String((await exported()).missing), /items 1 to 1, which have been edited or deleted/);
    assert.equal((await fork()).error?.code, "session_changed");
  },
  async "another adapter continues the conversation"(chat) {
    await chat.start("Refund", REFUND, DONE);
    await chat.answer(true);
    await chat.finish();
    for (const { type } of ADAPTERS) {
      chat.type = type;
      assert.deepEqual((await chat.memory()).slice(0, 4), [...REFUNDED, "assistant: Done."]);
    }
  },
  async "a body that useChat would not send changes nothing"(chat) {
    const result = { type: "tool-refund", toolCallId: "1", state: "output-available", input: {}, output: "Paid" };
    const link = { type: "file", mediaType: "image/png", url: "https://example.invalid/a.png" };
    const badParts = [
      [],
      [null],
      [text(" ")],
      [{ type: "text" }],
      [text("Hi"), result],
      [link],
      [{ ...link, url: "data:;base64,@" }],
    ];
    const badMessages = [
      null,
      "Hi",
      user([text("Hi")], 5),
      { ...user([text("Hi")]), role: "assistant" },
      ...badParts.map((parts) => user(parts)),
    ];
    const badFields = [{ trigger: "other" }, { messageId: {} }].map((fields) => ({ message: user([text("Hi")]), ...fields }));
    for (const body of [
      null,
      [],
      {},
      { messages: [] },
      ...badFields,
      ...badMessages.map((message) => ({ messages: [message] })),
    ]) {
      assert.equal((await chat.submit(body)).status, 422, JSON.stringify(body));
    }
    for (const parts of [[text("ü".repeat(140_000))], [file(Buffer.alloc((20 << 20) + 1))], Array(101).fill(text("Hi"))]) {
      const response = await chat.submit({ messages: [user(parts)] });
      assert.equal(response.status, 413);
      assert.match(await response.text(), /but the limit is/);
    }
    assert.equal(await client.session(chat.session), undefined);
    assert.deepEqual(await chat.messages(), { messages: [], before: null, current_turn: null, revision: 0 });
  },
  async "a text file in an undeclared code page is refused, and one with a charset is read"(chat) {
    const legacy = Buffer.from([0xcc, 0xee, 0xf1, 0xea, 0xe2, 0xe0]);
    for (const content of [legacy, Buffer.from("No mark", "utf16le")]) {
      const response = await chat.submit({ messages: [user([file(content, "text/plain")])] });
      assert.equal(response.status, 422);
      assert.match(await response.text(), /save the file as UTF-8/);
    }
    if (chat.type !== "chat-loop") return;
    const declared = { ...file(legacy, "text/plain;charset=windows-1251"), mediaType: "text/plain" };
    chat.replies.push(DONE);
    const parts = [declared, file(Buffer.from("\ufeffGröße", "utf16le"), "text/plain")];
    await client.wait((await (await chat.submit({ messages: [user(parts)] })).json()) as string);
    assert.match(String(chat.requests), /Москва.*Größe/s);
  },
  async "only the newest message is taken, and only once"(chat) {
    const forged = { id: "a", role: "assistant", parts: [text("FORGED")] };
    const newest = { ...user([{ ...text("Hi \ud83d"), providerMetadata: "FORGED" }], "ü 1"), metadata: "FORGED" };
    const body = { messages: [forged, newest], replaces: "FORGED" };
    chat.replies.push(STORY);
    chat.turn = (await (await chat.submit(body)).json()) as string;
    assert.equal(await (await chat.submit(body)).json(), chat.turn);
    assert.equal((await chat.submit({ message: user([text("Busy?")]) })).status, 409);
    await chat.reload();
    await chat.shows("Once upon a time");
    await chat.stop();
    assert.deepEqual(chat.requests, [["user: Hi \ufffd"]]);
    assert.doesNotMatch(JSON.stringify([await chat.records(), await client.get(chat.turn)]), /FORGED/);
  },
};

describe("the rules", { concurrency: true }, () => {
  for (const adapter of ADAPTERS) {
    describe(`${adapter.type} behind ${adapter.language} routes`, { concurrency: 3 }, () => {
      for (const [name, run] of Object.entries(CASES)) test(name, { timeout: 120_000 }, () => inConversation(adapter, run));
    });
  }
});
