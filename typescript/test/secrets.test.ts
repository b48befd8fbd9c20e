// Tests that the errors of real HTTP clients and of child processes are recorded without their secrets.

import assert from "node:assert/strict";
import { exec, execFile, execFileSync, execSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";
import { promisify } from "node:util";
import axios from "axios";
import got from "got";
import ky from "ky";
import URL_CASES from "../../tests/sdk/masked_urls.json" with { type: "json" };
import { StepError } from "../src/agent/index.ts";
import { recordOf } from "../src/replay/failures.ts";
import { TestEnvironment } from "../src/testing/index.ts";

console.error = () => {};

const SECRET = "correct-horse-battery";
const BODY = { error: "locked", options: ["wait", "call"], config: { tries: 3 } };

const server = createServer((request, response) => {
  if (request.url?.startsWith("/reset")) return void request.socket.destroy();
  response.writeHead(400, { "content-type": "application/json", "set-cookie": `id=${SECRET}`, connection: "close" });
  response.end(JSON.stringify(BODY));
}).listen(0, "127.0.0.1");
await once(server, "listening");
after(() => server.close());

const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
const query = `?refresh_token=${SECRET}`;
const json = { pin: SECRET };
const headers = { "x-private": SECRET };

/** Returns the error that a function catches in a replay, after it has checked that nothing stored has the secret. */
async function caught(work: () => unknown): Promise<StepError & Record<string, unknown>> {
  const seen: unknown[] = [];
  const environment = new TestEnvironment()
    .task("handles", async (ctx) => {
      seen.push(await ctx.step("call", work).catch((error: unknown) => error));
      await ctx.sleep(60_000);
    })
    .task("fails", work);
  await environment.run("handles");
  const failed = await environment.run("fails", null, { retry: { max_attempts: 1 } });
  assert.equal(failed.status, "failed");
  const record = await Promise.resolve().then(work).catch(recordOf);
  assert.doesNotMatch(JSON.stringify([failed, record, seen]), /horse/);
  assert.ok(seen[1] instanceof StepError);
  return Object(seen[1]);
}

const clients = {
  axios: (path: string) => axios.post(`http://ann:${SECRET}@${host}${path}${query}`, json, { headers, proxy: false }),
  got: (path: string) => got.post(`http://ann:${SECRET}@${host}${path}${query}`, { json, headers }),
  ky: (path: string) => ky.post(`http://${host}${path}${query}`, { json, headers, retry: 0 }),
};

for (const [name, post] of Object.entries(clients)) {
  test(`a rejected request of ${name} keeps its status`, async () => {
    assert.equal((await caught(() => post("/login"))).status, 400);
  });

  test(`a broken connection of ${name} stores no secret`, async () => {
    await caught(() => post("/reset"));
  });

  test(`an error of ${name} stores no secret as a cause or in a field`, async () => {
    const wrap = (cause: Error): never => {
      throw Object.assign(new Error(`no login: ${cause.message}`, { cause }), { status: 502, data: { tries: [{ ...cause }] } });
    };
    await caught(() => post("/login").catch(wrap));
  });
}

test("the code and the response's body are kept, also with fields that are named like a request's", async () => {
  const ofAxios = await caught(() => clients.axios("/login"));
  assert.deepEqual([ofAxios.code, Object(ofAxios.response).data], ["ERR_BAD_REQUEST", BODY]);
  assert.deepEqual((await caught(() => clients.ky("/login"))).data, BODY);
  const ofGot = await caught(() => clients.got("/login"));
  assert.deepEqual([ofGot.code, JSON.parse(Object(ofGot.response).body)], ["ERR_NON_2XX_3XX_RESPONSE", BODY]);
});

test("a body beside a status and a list of choices are kept", async () => {
  const fields = { status: 422, body: { config: { tries: 3 } }, issues: [{ options: ["red", "blue"] }] };
  const error = await caught(() => Promise.reject(Object.assign(new Error("invalid"), fields)));
  assert.deepEqual([error.body, error.issues], [fields.body, fields.issues]);
});

test("a command's output stays in a message that the program has extended", async () => {
  const error = await caught(() => {
    try {
      execFileSync("sh", commandLine, { stdio: "pipe" });
    } catch (failure) {
      Object(failure).message += "during the deploy";
      throw failure;
    }
  });
  assert.equal(error.message, "Command failed: sh ***\nbad option --token=***\nduring the deploy");
});

test("the plain headers of a response are kept", async () => {
  const response = { status: 429, headers: { "retry-after": "7", "set-cookie": SECRET } };
  const error = await caught(() => Promise.reject(Object.assign(new Error("slow down"), { response })));
  assert.equal(Object(error.response).headers["retry-after"], "7");
});

const script = 'echo "bad option $1" >&2\nexit 3';
const commandLine = ["-c", script, "sh", `--token=${SECRET}`, "-pshort-horse"];

for (const [name, run] of Object.entries({
  execFile: () => promisify(execFile)("sh", commandLine),
  execFileSync: () => execFileSync("sh", commandLine, { stdio: "pipe" }),
})) {
  test(`a failed command of ${name} keeps its program, its exit code and its output`, async () => {
    const error = await caught(run);
    assert.equal(error.message, "Command failed: sh ***\nbad option --token=***\n");
    assert.equal(error.status ?? Number(error.code), 3);
  });
}

test("a command that is missing, starts with a variable or is quoted by another error stores no secret", async () => {
  assert.equal((await caught(() => promisify(execFile)("no-such-program", [SECRET]))).code, "ENOENT");
  assert.equal((await caught(() => execFileSync("no-such-program", [SECRET]))).code, "ENOENT");
  await caught(() => execSync(`PIN=${SECRET} false`));
  const quote = (error: Error) => Promise.reject(new Error(`no deploy: ${error.message}`));
  await caught(() => promisify(exec)(`false --password ${SECRET}`).catch(quote));
});

for (const { name, text, masked } of URL_CASES) {
  test(`masking hides a URL's credentials and keeps its host: ${name}`, () => {
    assert.equal(recordOf(new Error(text)).message, masked);
  });
}

test("a message that only mentions a command or an option is unchanged", () => {
  for (const message of ["Command failed: the disk is full", "the option --token requires a value"]) {
    assert.equal(recordOf(new Error(message)).message, message);
  }
});

test("a record with a request's fields is replayed as it was written", () => {
  const fields = { cmd: "git push", killed: false, response: { config: { url: "/login" } } };
  const error = Object(new StepError({ code: "raised:Error", message: "Command failed: git push", details: { fields } }));
  assert.deepEqual([error.message, error.cmd, error.response], ["Command failed: git push", fields.cmd, fields.response]);
});
