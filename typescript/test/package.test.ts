import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { PYTHON, ROOT, startSite, until } from "./support.ts";

const PACKAGE = join(ROOT, "typescript");
const read = (name: string) => readFileSync(join(ROOT, name), "utf8");

function run(cwd: string, [command = "", ...rest]: string[], options = {}): string {
  const { status, stdout, stderr } = spawnSync(command, rest, {
    cwd,
    encoding: "utf8",
    maxBuffer: 1 << 24,
    timeout: 300_000,
    ...options,
  });
  assert.equal(status, 0, `${command} has failed: ${stdout}${stderr}`);
  return stdout;
}

test("the generated files, the version and the licence are up to date", () => {
  run(PACKAGE, ["node", "scripts/reference.ts", "--check"]);
  const input = run(ROOT, [PYTHON, "-m", "tools.docs.openapi"]);
  run(PACKAGE, ["node", "scripts/wire-types/main.ts", "--check"], { input });
  assert.equal(JSON.parse(read("typescript/package.json")).version, JSON.parse(input).info.version);
  assert.equal(read("typescript/LICENSE"), read("LICENSE"));
});

test("the lock files name no registry", () => {
  for (const folder of ["typescript", "examples/chat"])
    assert.doesNotMatch(read(`${folder}/package-lock.json`), /"resolved": "http/);
});

test("the packed SDK passes publint and attw, and runs the examples of the manual outside the checkout", async (t) => {
  const { servers, client } = await startSite();
  const folder = mkdtempSync(join(tmpdir(), "taskquorum-package-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const archive = join(folder, run(PACKAGE, ["npm", "pack", "--silent", "--pack-destination", folder]).trim());
  run(PACKAGE, ["npx", "--no", "--", "publint", "--strict", archive]);
  run(PACKAGE, ["npx", "--no", "--", "attw", "--profile", "esm-only", archive]);

  writeFileSync(join(folder, "package.json"), '{"type": "module"}');
  run(folder, ["npm", "install", "--offline", "--no-audit", "--silent", archive]);
  const example = (page: string) => /```ts\n(.*?)```/s.exec(read(`docs/${page}.md`))?.[1];
  const program = `${example("guides/typescript")}
    import { chatResponse } from "taskquorum/chat";
    const send = async (session: string) => chatResponse(client, (await client.submit("chat", "Hello", { session })).id);
    const resume = async (session: string) => chatResponse(client, (await client.session(session))?.newest_turn);
    // @ts-expect-error
    const wrong = () => client.submit("echo", 1, { when_busy: "never" });
    for (const response of [await resume("a"), await send("a"), await resume("a")]) {
      console.log(response.status);
      await response.body?.cancel();
    }`;
  writeFileSync(join(folder, "main.ts"), program);
  run(folder, [join(PACKAGE, "node_modules/.bin/tsc"), "--strict", "--module", "nodenext", "main.ts"]);
  const output = run(folder, ["node", "main.js"], { env: { ...process.env, TASKQUORUM_SERVER: servers }, timeout: 60_000 });
  assert.equal(output, "completed 5\n204\n200\n200\n");

  for (const name of ["ai", "zod", "@types"])
    symlinkSync(join(PACKAGE, "node_modules", name), join(folder, "node_modules", name));
  const files = [...read("docs/guides/typescript-agents.md").matchAll(/```ts title="(.+?)"\n(.*?)```/gs)];
  // The site's Python agent also has the task type `refund`, and must not get the example's task.
  const withOwnType = (code: string) => code.replace('defineTask("refund"', 'defineTask("refund_orders"');
  for (const [, name = "", code = ""] of files) writeFileSync(join(folder, name), withOwnType(code));
  const rest = `import { MockLanguageModelV4 } from "ai/test";
    import { Client } from "taskquorum";
    import { assist } from "./assistant.mjs";
    import { agent, refund } from "./refund.mjs";
    import { durableTools, type ToolOptions } from "taskquorum/ai";
    const wrap = (ctx: never, tools: { pay: import("ai").Tool<{ id: number }, string> }, options: ToolOptions<"pay">) =>
      options.effects?.includes("pay") && durableTools(ctx, tools, options);
    const usage = { inputTokens: { total: 1 }, outputTokens: { total: 1 } };
    const parts = [{ type: "text-start", id: "t" }, { type: "text-delta", id: "t", delta: "Hi" }, { type: "finish", usage, finishReason: { unified: "stop" } }];
    const model = new MockLanguageModelV4({ doStream: async () => ({ stream: (ReadableStream as any).from(parts) }) });
    const [client, stop] = [new Client(), new AbortController()];
    const serving = agent.task("assist", (ctx) => assist(ctx, "Hello", model)).serve(stop.signal);
    // @ts-expect-error
    const wrong = () => client.submit(refund, { orders: ["1"] });
    const { id } = await client.submit(refund, { orders: [1, 2] }, { deadline: new Date(Date.now() + 60_000) });
    await client.answer(id, (await client.wait(id, { until: "input_required" })).questions![0].id, true);
    console.log((await client.wait(id)).result?.toUpperCase(), (await client.wait((await client.submit("assist")).id)).result);
    stop.abort();
    await serving;`;
  writeFileSync(join(folder, "rest.mts"), rest);
  const options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node"];
  run(folder, [join(PACKAGE, "node_modules/.bin/tsc"), ...options, "rest.mts", "agent.mts", "refund.test.mts"]);
  run(folder, ["node", "refund.test.mjs"], { timeout: 60_000 });
  const env = { ...process.env, TASKQUORUM_SERVER: servers };
  assert.equal(run(folder, ["node", "rest.mjs"], { env, timeout: 60_000 }), "RECEIPT FOR 30 Hi\n");

  let printed = "";
  const start = () => {
    const child = spawn("node", ["agent.mts"], { cwd: folder, env });
    child.stdout.on("data", (text) => {
      printed += text;
    });
    t.after(() => child.kill("SIGKILL"));
    return child;
  };
  const first = start();
  const { id } = await client.submit("count", 5);
  await until(() => printed.includes("working on 3"));
  first.kill("SIGKILL");
  start();
  const task = await client.wait(id, { signal: AbortSignal.timeout(60_000) });
  assert.deepEqual([task.result, task.attempts, printed.match(/\d/g)?.join("")], [15, 2, "123345"]);
});
