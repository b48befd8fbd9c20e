// Runs the programs of docs/guides/chat.md as they are printed, with each agent behind the routes of the other language.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { chatMessages } from "../../src/chat/index.ts";
import { Page } from "../page.ts";
import { PYTHON, ROOT, serve, startSite, until } from "../support.ts";
import { Script, scripts, startProvider } from "./provider.ts";

const PACKAGE = join(ROOT, "typescript");
const { client, servers } = await startSite();
Object.assign(process.env, { TASKQUORUM_SERVER: servers, OPENAI_BASE_URL: await startProvider(), OPENAI_API_KEY: "none" });
process.env.OPENAI_AGENTS_DISABLE_TRACING = "1";

// The folder has the SDK's package.json, so that its programs can import the package by name.
const folder = mkdtempSync(join(tmpdir(), "taskquorum-guide-"));
after(() => rmSync(folder, { recursive: true }));
cpSync(join(PACKAGE, "package.json"), join(folder, "package.json"));
symlinkSync(join(PACKAGE, "node_modules"), join(folder, "node_modules"));
// The guide comes last, so that its agent.py replaces those of the other pages.
const PAGES = ["integrations/langchain", "integrations/openai-agents", "guides/model-calls", "guides/chat"];
const guide = PAGES.map((page) => readFileSync(join(ROOT, `docs/${page}.md`), "utf8")).join("\n");
for (const [, name = "", code = ""] of guide.matchAll(/```\w+ title="(.+?)"\n(.*?)```/gs)) {
  writeFileSync(join(folder, name), code.replace("@/sign-in", "./sign-in.js"));
}
for (const name of ["recipes.py", "recipes.ts"]) cpSync(join(ROOT, "examples/chat", name), join(folder, name));
writeFileSync(join(folder, "sign-in.ts"), 'export const signedIn = async (_request: Request) => "ann";');
writeFileSync(join(folder, "sign_in.py"), 'import fastapi, typing\nUser = typing.Annotated[str, fastapi.Depends(lambda: "ann")]');
const tsc = (...args: string[]) =>
  execFileSync(join(PACKAGE, "node_modules/.bin/tsc"), args, { cwd: folder, timeout: 300_000, encoding: "utf8" });
tsc("--project", PACKAGE, "--outDir", "dist");
tsc("--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node", "agent.ts", "route.ts", "recipes.ts");
execFileSync("sh", ["setup.sh"], {
  cwd: folder,
  timeout: 300_000,
  env: { ...process.env, PATH: `${dirname(PYTHON)}:${process.env.PATH}` },
});

function start(t: TestContext, program: string, ...args: string[]): void {
  const child = spawn(program, args, { cwd: folder, stdio: ["ignore", "ignore", "inherit"] });
  t.after(() => child.kill("SIGTERM") && once(child, "exit"));
}

async function useChat(name: string, send: (path: string, options?: RequestInit) => Promise<Response>): Promise<void> {
  const script = new Script();
  scripts.set(name, script);
  script.replies.push({ calls: ["refund"] }, { text: "Anything else?", end: "hang" });
  const page = new Page((path, options) => send(String(path), options));
  const post = (path: string, body?: object) =>
    send(`/api/chat${path}`, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
  assert.equal((await send(`/api/chat/${page.id}/stream`)).status, 204);
  assert.equal((await post("", { id: page.id })).status, 422);

  void page.sendMessage({ text: `Chat ${name}` });
  const id = await until(() => page.questionId);
  await page.stop();
  const resumed = page.resumeStream();
  await post(`/${page.id}/answer`, { id, approved: true });
  await until(() => page.shown.includes("Anything else?"));
  await post(`/${page.id}/stop`);
  await resumed;
  assert.deepEqual(script.requests.at(-1), ["call: refund", "tool: Order 42 was refunded."]);
  page.messages = (await (await send(`/api/chat/${page.id}`)).json()).messages;
  assert.deepEqual(page.shown, ["refund output-available", "Anything else?"]);
  assert.equal((await (await send("/api/chat")).json())[0].id, `ann/${page.id}`);
  await client.updateSession("ann/imported", { title: "Without a turn" });
  assert.equal((await send("/api/chat/imported/stream")).status, 204);
}

for (const program of ["agent.py", "langchain_agent.py", "openai_agent.py", "loop_agent.py"]) {
  test(`${program} works behind the TypeScript routes`, async (t) => {
    start(t, PYTHON, program);
    const routes = await import(join(folder, "route.js"));
    await useChat(t.name, (path, options) => {
      const request = new Request(`http://127.0.0.1${path}`, options);
      return routes[request.method](request, { params: Promise.resolve({ path: path.split("/").slice(3) }) });
    });
  });
}

test("the TypeScript agent works behind the Python routes", async (t) => {
  const url = await serve(t);
  start(t, process.execPath, "agent.js");
  start(t, PYTHON, "-m", "uvicorn", "web:app", "--port", new URL(url).port);
  await until(() => fetch(url).catch(() => undefined));
  await useChat(t.name, (path, options) => fetch(url + path, options));
});

test("the page compiles", () => {
  mkdirSync(join(folder, "app"));
  symlinkSync(join(ROOT, "examples/chat/node_modules"), join(folder, "app/node_modules"));
  cpSync(join(folder, "page.tsx"), join(folder, "app/page.tsx"));
  assert.equal(tsc("--strict", "--skipLibCheck", "--noEmit", "--module", "nodenext", "--jsx", "react-jsx", "app/page.tsx"), "");
});

/** Each program serves the follow-ups, and a task that calls the recipe in its data. */
const RECIPE_AGENTS = {
  python: [
    PYTHON,
    "-c",
    `import datetime, re, recipes, taskquorum
async def call(ctx, data):
    name, *arguments = [datetime.timedelta() if type(one) is int else one for one in data]
    await getattr(recipes, re.sub("(?=[A-Z])", "_", name).lower())(*arguments)
agent = taskquorum.Agent()
agent.task(recipes.follow_up)
agent.add("recipe", call)
agent.run()`,
  ],
  typescript: [
    process.execPath,
    "--eval",
    `import { Agent } from "taskquorum/agent";
import * as recipes from "./recipes.js";
await new Agent().task("follow_up", recipes.followUp).task("recipe", (_, [name, ...rest]) => recipes[name](...rest)).run();`,
  ],
} as const;

for (const [user, [program, ...args]] of Object.entries(RECIPE_AGENTS)) {
  test(`the recipes work in ${user}`, async (t) => {
    start(t, program, ...args);
    const call = async (...data: unknown[]) =>
      assert.equal((await client.wait((await client.submit("recipe", data)).id)).error, null);
    const session = `${user}/old`;
    const texts = async () => (await chatMessages(client, session)).messages.map(({ parts }) => parts[0]?.text);
    const feedback = async () =>
      (await client.request<{ items: { value: unknown }[] }>("GET", "/state", { query: { prefix: `feedback/${user}/` } })).items;
    for (const _repeat of [1, 2]) await call("importHistory", session, "Old", [["Hi", "Hello"]]);
    await call("writeAsOperator", session, "I am here.");
    await call("planFollowUp", user, session, "Tomorrow");
    await call("planFollowUp", user, session, "Now", 0);
    await call("storeFeedback", user, "a0", true);
    await until(async () => (await client.list({ label: `user=${user}`, status: "completed" })).items.length === 1);
    assert.deepEqual(await texts(), ["Hi", "Hello", "I am here.", "Now"]);
    assert.equal((await feedback())[0]?.value, true);
    await call("deleteUser", user);
    assert.deepEqual([await texts(), await feedback(), (await client.list({ label: `user=${user}` })).items], [[], [], []]);
    for (const reply of ["Hello", "Hello", "Corrected"]) {
      for (const _repeat of [1, 2]) await call("importHistory", session, "Old", [["Hi", reply]]);
      assert.deepEqual(await texts(), ["Hi", reply]);
      await call("deleteUser", user);
    }
  });
}
