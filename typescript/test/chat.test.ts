// Tests the chat streams of the TypeScript and Python SDKs, by reading them with the AI SDK class that `useChat` uses internally.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import * as ai from "ai";
import { answerChat, chatResponse } from "../src/chat/index.ts";
import { type Client, ProblemError } from "../src/index.ts";
import { decode } from "../src/json.ts";
import { Page } from "./page.ts";
import { startSite, until } from "./support.ts";

const { client, post, kill } = await startSite();
const ID = "01900000-0000-7000-8000-000000000001";

const statusOf = (error: unknown) => new Response(null, { status: error instanceof ProblemError ? error.status : 500 });
const languages = {
  TypeScript: {
    stream(id: string, events?: object[]) {
      const scripted = { get: async () => {}, follow: () => (decode(JSON.stringify(events)) as object[]).values() };
      return chatResponse(events ? (scripted as unknown as Client) : client, id).catch(statusOf);
    },
    answer: (id: string, question: string, value: unknown) =>
      answerChat(client, id, question, value).then(() => new Response(), statusOf),
  },
  Python: {
    stream: (id: string, events?: object[]) => post(`/stream/${id}`, events),
    answer: (id: string, question: string, value: unknown) => post(`/answer/${id}`, [question, value]),
  },
};

const text = (step: string, text: string) => ({ type: "text", step, text });
const ui = (value: unknown, step = "") => ({ type: "custom", kind: "ui", step, value });
const tool = (state: string, more = {}) => ({ type: "tool-find", toolCallId: "c1", input: {}, state, ...more });
const question = (name: string, key: number) => ({
  type: "question",
  task_id: ID,
  question: key,
  key,
  name: `ui:${name}`,
  prompt: "Go?",
  schema: null,
});
const end = (result: unknown = null, status = "completed") => ({ type: "end", status, result, error: { message: "secret" } });
const SCRIPTS: [string, object[], string[]][] = [
  ["parallel steps keep their own text", [text("a", "1"), text("b", "x"), text("a", "2"), text("b", "y"), end()], ["12", "xy"]],
  ["text outside steps keeps its place", [text("", "1"), text("a", "x"), text("", "2"), text("", "3")], ["1", "x", "23"]],
  [
    "a discard removes only its step, also if that is not the last",
    [text("a", "old"), text("b", "x"), { type: "discard", step: "a" }, text("b", "y"), text("a", "new")],
    ["xy", "new"],
  ],
  [
    "a tool call is updated in its place",
    [ui(tool("input-available")), text("a", "x"), ui(tool("output-error", { errorText: "no" })), end()],
    ["find output-error", "x"],
  ],
  [
    "a discarded update is undone",
    [ui(tool("input-available")), ui(tool("output-available"), "a"), { type: "discard", step: "a" }],
    ["find input-available"],
  ],
  ["a question may come before its tool call", [question("c1", 1), ui(tool("input-available"))], ["find approval-requested"]],
  [
    "two questions about one call are both shown",
    [ui(tool("input-available")), question("c1", 1), question("c1", 2)],
    ["find approval-requested", 'data-question {"prompt":"Go?","schema":null}'],
  ],
  [
    "answered questions disappear",
    [
      ui(tool("input-available")),
      question("c1", 1),
      question("other", 2),
      { type: "answered", key: 1 },
      { type: "answered", key: 2 },
    ],
    ["find input-available"],
  ],
  [
    "other events and invalid parts become data",
    [{ type: "custom", kind: "score", step: "", value: null }, ui({ type: "tool-find" }), ui("a"), { type: "new" }, end()],
    ["data-score null", 'data-ui {"type":"tool-find"}', 'data-ui "a"'],
  ],
  [
    "large integers become strings",
    [ui({ type: "data-id", id: "1", data: 1 }), ui({ type: "data-id", id: "1", data: [JSON.rawJSON("9007199254740993")] })],
    ['data-id ["9007199254740993"]'],
  ],
  [
    "fields that useChat would refuse are renamed",
    [ui({ type: "data-a", data: JSON.parse('{"__proto__": 1, "constructor": {"prototype": 2}, "in": {"constructor": 3}}') })],
    ['data-a {"__proto___":1,"constructor_":{"prototype":2},"in":{"constructor":3}}'],
  ],
  [
    "a question that needs more than yes or no is not an approval",
    [ui(tool("output-available", { preliminary: true })), { ...question("c1", 1), schema: { type: "string" } }],
    ["find output-available", 'data-question {"prompt":"Go?","schema":{"type":"string"}}'],
  ],
  ["a string result is shown if no text was", [ui(tool("output-denied")), end("No.")], ["find output-denied", "No."]],
  ["a string result replaces text with a gap", [text("a", "Hel"), { type: "gap" }, end("Hello")], ["Hello"]],
  ["a string result leaves complete text alone", [text("a", "1\n\ndata: 2\u2028"), end("done")], ["1\n\ndata: 2\u2028"]],
  [
    "a message result replaces everything",
    [
      text("a", "draft"),
      end({
        parts: [
          { type: "step-start" },
          { type: "reasoning", text: "Hm." },
          { type: "dynamic-tool", toolName: "mcp", toolCallId: "c2", state: "output-available" },
          { type: "source-url", sourceId: "s", url: "https://example.org", title: null },
          { type: "file", url: "data:,", mediaType: "text/plain" },
        ],
      }),
    ],
    ["Hm.", "mcp output-available", "source-url", "file"],
  ],
  ["a cancelled task keeps its text", [text("a", "Hel"), end(null, "cancelled")], ["Hel"]],
];

for (const [language, { stream, answer }] of Object.entries(languages)) {
  describe(language, () => {
    const open = (id: string, events?: object[]) => {
      const page = new Page(() => stream(id, events));
      return { page, done: page.resumeStream() };
    };

    for (const [name, events, expected] of SCRIPTS) {
      test(name, async () => {
        const { page, done } = open(ID, events);
        await done;
        assert.deepEqual([page.error, page.shown], [undefined, expected]);
        await ai.validateUIMessages({ messages: page.messages });
      });
    }

    test("a page that reconnects shows each part once", async () => {
      const events = [text("a", "x"), ui(tool("input-available")), { type: "waiting", reason: "quota" }];
      const broken = await (await stream(ID, events)).text();
      async function* breaking() {
        yield Buffer.from(broken);
        await until(() => page.lastMessage?.metadata?.waiting === "quota");
        throw new TypeError("network error");
      }
      const responses = [new Response(ReadableStream.from(breaking())), await stream(ID, [...events, text("b", "y")])];
      const page = new Page(async () => responses.shift() ?? Response.error());
      await page.sendMessage({ text: "Hi" });
      await page.resumeStream();
      assert.deepEqual([page.error, page.shown], [undefined, ["x", "find input-available", "y"]]);
    });

    test("an approval survives a killed agent and a reload", async () => {
      const opening = "Let me look at that order of yours for a moment";
      const { id } = await client.submit("refund", opening);
      const first = open(id);
      await until(() => first.page.shown[0]?.includes("look"));
      await kill("agent");
      await until(() => first.page.questionId && first.page.lastMessage?.metadata?.waiting === "question");
      const second = open(id);
      const approval = await until(() => second.page.questionId);
      for (const { page } of [first, second]) assert.deepEqual(page.shown, [`${opening} `, "refund approval-requested"]);
      assert.equal((await answer(id, approval, true)).status, 200);
      assert.equal((await answer(id, approval, false)).status, 409);
      for (const { page, done } of [first, second, open(id)]) {
        await done;
        assert.deepEqual(page.shown, [`${opening} `, "refund output-available", "Done. "]);
        assert.deepEqual([page.lastMessage?.id, page.lastMessage?.metadata], [id, { waiting: null, status: "completed" }]);
        assert.equal(ai.lastAssistantMessageIsCompleteWithToolCalls(page), false);
      }
    });

    test("a question can be answered after the leader has lost the output", async () => {
      const { id } = await client.submit("refund", "Hello.");
      await client.wait(id, { until: "input_required" });
      await kill("leader");
      const { page, done } = open(id);
      await answer(id, await until(() => page.questionId), false);
      await done;
      assert.deepEqual(page.shown, ["Hello. ", "refund output-denied", "Done. "]);
    });

    test("only the questions of the task and its descendants can be answered", async () => {
      const [{ id }, other] = [await client.submit("delegate", "ui:Go?"), await client.submit("echo", 1)];
      const { page, done } = open(id);
      const asked = await until(() => page.questionId);
      for (const wrong of [asked, `${ID}:1`, "../a:1", ""]) assert.equal((await answer(other.id, wrong, false)).status, 404);
      await answer(id, asked, true);
      await done;
      assert.deepEqual(page.shown, ["The answer was True."]);
    });

    test("a question for an operator is neither shown nor answered", async () => {
      const { id } = await client.submit("ask", "May this customer have a refund?");
      const { page, done } = open(id);
      await until(() => page.lastMessage?.metadata?.waiting === "question");
      const asked = (await client.get(id)).questions?.[0]?.id;
      assert.deepEqual([page.shown, (await answer(id, `${id}:${asked}`, true)).status], [[], 404]);
      await client.cancel(id);
      await done;
    });

    test("a failure hides its message, and an unknown task has no stream", async () => {
      const { page, done } = open((await client.submit("fail_unless", false)).id);
      await done;
      assert.deepEqual([page.status, page.error?.message], ["error", "The reply could not be completed."]);
      assert.equal((await stream(ID)).status, language === "Python" ? 404 : 204);
    });
  });
}

test("both languages send the same chunks", async () => {
  for (const [name, events] of SCRIPTS) {
    const [one, other] = await Promise.all(
      Object.values(languages).map(async ({ stream }) => {
        const frames = (await (await stream(ID, events)).text()).split("\n\n");
        return frames.filter((frame) => frame.startsWith("data: {")).map((frame) => JSON.parse(frame.slice(6)));
      }),
    );
    assert.deepEqual(one, other, name);
  }
});

test("a page that goes away closes the stream from the node", async (t) => {
  const follow = t.mock.method(client, "follow");
  const response = await chatResponse(client, (await client.submit("ask", "Go?")).id);
  await response.body?.cancel();
  assert.equal(follow.mock.calls[0]?.arguments[1]?.signal?.aborted, true);
});
