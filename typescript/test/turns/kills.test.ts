// Kills the agent of every adapter in each phase of a turn, and the leader during an approval.
// It is started like rules.test.ts, and reads the same variables.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { describe, test } from "node:test";
import { until } from "../support.ts";
import { answerInInbox, DONE, file, HELLO, REFUND, REFUNDED, STORY } from "./cases.ts";
import { ADAPTERS, Conversation, client, inConversation, site } from "./conversation.ts";
import { BILLED } from "./provider.ts";

/** Each case brings a turn into one phase, and continues when the agent has been killed. All of them have a history. */
const KILLS: Record<string, (chat: Conversation, killed: () => Promise<void>) => Promise<void>> = {
  async "before the history is read"(chat, killed) {
    const release = chat.hold("before");
    chat.options.data = { before: true };
    await chat.start("Hello", DONE);
    await chat.runs("before");
    await killed();
    release();
    await chat.finish();
    assert.deepEqual(await chat.memory(), [...HELLO, ...HELLO]);
  },
  async "in a stream"(chat, killed) {
    const image = file(randomBytes(100));
    await chat.start({ text: "Hello", files: [image] }, STORY, DONE);
    await chat.shows("Once upon a time");
    await killed();
    assert.deepEqual(await chat.finish(), ["Done."]);
    assert.deepEqual(await chat.memory(), [...HELLO, `user: ${image.url}`, ...HELLO]);
  },
  async "in a tool"(chat, killed) {
    const release = chat.hold("lookup");
    await chat.start("Look", { reasoning: "Hm.", text: "Looking.", calls: ["lookup"] }, DONE);
    await chat.runs("lookup");
    await killed();
    release();
    assert.deepEqual(await chat.finish(), ["Hm.", "Looking.", "lookup output-available", "Done."]);
    assert.equal(await chat.spent(), 3 * BILLED);
  },
  async "after a source and a reduced history"(chat, killed) {
    await chat.start("Refund", { calls: ["cite"] }, { status: 400, message: "prompt is too long" }, REFUND, DONE);
    await client.wait(chat.turn, { until: "input_required" });
    await killed();
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["cite output-available", "refund output-available", "source-url", "Done."]);
    assert.deepEqual([chat.requests.length, await chat.spent()], [5, 4 * BILLED]);
  },
  async "in a sub-agent"(chat, killed) {
    await chat.start("Check", { calls: ["consult"] }, STORY, { text: "INTERNAL" }, DONE);
    await until(() => chat.requests.length === 3);
    await killed();
    assert.deepEqual(await chat.finish(), ["consult output-available", "Done."]);
    assert.doesNotMatch(chat.received, /INTERNAL|Once/);
  },
  async "in an edit's approval"(chat, killed) {
    await chat.say("Replaced", DONE);
    await chat.start({ text: "Refund", messageId: chat.page.messages[2]?.id }, REFUND, DONE);
    await client.wait(chat.turn, { until: "input_required" });
    await killed();
    await chat.answer(true);
    await chat.finish();
    assert.deepEqual(await chat.memory(), [...HELLO, ...REFUNDED, "assistant: Done."]);
    assert.deepEqual(chat.ran, ["refund"]);
  },
  async "in an approval that is then stopped"(chat, killed) {
    await chat.start("Refund", { calls: ["lookup"] }, REFUND);
    await client.wait(chat.turn, { until: "input_required" });
    await killed();
    assert.deepEqual(await chat.stop(), ["lookup output-available", "refund output-denied"]);
  },
  async "in an effect"(chat, killed) {
    chat.hold("refund");
    await chat.start("Refund", REFUND, DONE);
    await chat.answer(true);
    await chat.runs("refund");
    await killed();
    await answerInInbox(chat, true);
    assert.deepEqual(await chat.finish(), ["refund output-available", "Done."]);
    assert.deepEqual(chat.ran, ["refund"]);
  },
  async "in an effect whose doubt is then stopped"(chat, killed) {
    chat.hold("refund");
    await chat.start("Refund", REFUND);
    await chat.answer(true);
    await chat.runs("refund");
    await killed();
    await client.wait(chat.turn, { until: "input_required" });
    assert.deepEqual(await chat.stop(), ["refund output-error"]);
    assert.match(String((await chat.memory()).at(-2)), /may have happened/);
  },
  async "after an effect, in a turn that is then lost"(chat, killed) {
    await chat.start("Refund", REFUND, STORY);
    await chat.answer(true);
    await chat.shows("Once upon a time");
    await killed();
    await client.cancel(chat.turn, { mode: "kill" });
    await chat.reload();
    assert.deepEqual(await chat.memory(), [
      ...HELLO,
      "user: Refund",
      "assistant: (This reply was lost. The action refund has happened.)",
    ]);
  },
  async "after a summary and its reply"(chat, killed) {
    const release = chat.hold("after");
    chat.options.data = { processor: "summarise", after: true };
    await chat.start("Hello", { text: "SUMMARY" }, DONE);
    await chat.runs("after");
    await killed();
    release();
    await chat.finish();
    chat.options.data = {};
    assert.deepEqual(await chat.memory(), ["system: SUMMARY", ...HELLO]);
  },
  async "after a broken stream"(chat, killed) {
    const release = chat.hold("after");
    chat.options.data = { after: true };
    await chat.start("Story", { ...STORY, end: "break" });
    await chat.runs("after");
    await killed();
    release();
    assert.deepEqual(await chat.finish(), ["Once upon a time"]);
    assert.equal(chat.ending, "failed");
    assert.equal((await client.get(chat.turn)).warnings?.[0]?.code, "reply_failed");
  },
};

describe("a killed agent", { concurrency: true }, () => {
  for (const adapter of ADAPTERS) {
    const phases = Object.entries(KILLS).map(([name, run]) => ({ name, run, reached: Promise.withResolvers<void>() }));
    const kill = Promise.all(phases.map(({ reached }) => reached.promise)).then(() => adapter.killAndRestart());
    for (const { name, run, reached } of phases) {
      test(`${adapter.type} ${name}`, { timeout: 120_000 }, async (t) => {
        t.after(() => reached.resolve());
        await inConversation(adapter, async (chat) => {
          await chat.say("Hello", DONE);
          await run(chat, () => {
            reached.resolve();
            return kill;
          });
        });
      });
    }
  }
});

test("an approval is shown after the leader has lost the streamed output", { timeout: 120_000 }, async () => {
  const chats = ADAPTERS.map((adapter) => new Conversation(adapter));
  for (const chat of chats) {
    await chat.start("Refund", { text: "One moment.", ...REFUND }, DONE);
    await client.wait(chat.turn, { until: "input_required" });
  }
  await site.kill("leader");
  for (const chat of chats) {
    await chat.reload();
    await chat.answer(true);
    assert.deepEqual(await chat.finish(), ["One moment.", "refund output-available", "Done."]);
  }
});
