// Runs the programs of docs/guides/chat.md as they are printed, with each agent behind the routes of the other language.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { Page } from "../page.ts";
import { PYTHON, ROOT, serve, startSite, until } from "../support.ts";
import { Script, scripts, startProvider } from "./provider.ts";

const PACKAGE = join(ROOT, "typescript");
const { client, servers } = await startSite();
Object.assign(process.env, { TASKQUORUM_SERVER: servers, OPENAI_BASE_URL: await startProvider(), OPENAI_API_KEY: "none" });
await client.budgets.put("support", { each: { money: 5_000_000 }, period: "month" });

// The folder has the SDK's package.json, so that its programs can import the package by name.
const folder = mkdtempSync(join(tmpdir(), "taskquorum-guide-"));
after(() => rmSync(folder, { recursive: true }));
cpSync(join(PACKAGE, "package.json"), join(folder, "package.json"));
symlinkSync(join(PACKAGE, "node_modules"), join(folder, "node_modules"));
const guide = readFileSync(join(ROOT, "docs/guides/chat.md"), "utf8");
for (const [, name = "", code = ""] of guide.matchAll(/```\w+ title="(.+?)"\n(.*?)```/gs)) {
  writeFileSync(join(folder, name), code.replace("@/sign-in", "./sign-in.js"));
}
writeFileSync(join(folder, "sign-in.ts"), 'export const signedIn = async (_request: Request) => "ann";');
writeFileSync(join(folder, "sign_in.py"), 'import fastapi, typing\nUser = typing.Annotated[str, fastapi.Depends(lambda: "ann")]');
const tsc = (...args: string[]) => execFileSync(join(PACKAGE, "node_modules/.bin/tsc"), args, { cwd: folder, encoding: "utf8" });
tsc("--project", PACKAGE, "--outDir", "dist");
tsc("--strict", "--skipLibCheck", "--module", "nodenext", "agent.ts", "route.ts");

function start(t: TestContext, program: string, ...args: string[]): void {
  const child = spawn(program, args, { cwd: folder, stdio: ["ignore", "ignore", "inherit"] });
  t.after(() => child.kill("SIGKILL"));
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

test("the Python agent works behind the TypeScript routes", async (t) => {
  start(t, PYTHON, "agent.py");
  const routes = await import(join(folder, "route.js"));
  await useChat(t.name, (path, options) => {
    const request = new Request(`http://127.0.0.1${path}`, options);
    return routes[request.method](request, { params: Promise.resolve({ path: path.split("/").slice(3) }) });
  });
});

test("the TypeScript agent works behind the Python routes", async (t) => {
  const url = await serve(t);
  start(t, process.execPath, "agent.js");
  start(t, PYTHON, "-m", "uvicorn", "web:app", "--port", new URL(url).port);
  await until(() => fetch(url).catch(() => undefined));
  await useChat(t.name, (path, options) => fetch(url + path, options));
});
