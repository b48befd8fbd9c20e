import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Client, StoredBlob, type TaskEvent } from "../src/index.ts";
import { losingResponses, serve, startSite } from "./support.ts";

const { client, servers, post, kill } = await startSite();
const run = async (type: string, data: unknown, options = {}) => client.wait((await client.submit(type, data, options)).id);
const textOf = (events: TaskEvent[]) => events.map((event) => (event.type === "text" ? event.text : "")).join("");

async function asking(): Promise<[string, number]> {
  const task = await client.wait((await client.submit("ask", "Go?")).id, { until: "input_required" });
  return [task.id, task.questions?.[0]?.id ?? 0];
}

test("a Python agent gets and returns exact values", async () => {
  const values = [2n ** 63n + 1n, 2 ** 60, "😀", null];
  assert.deepEqual((await run("echo", values)).result, values);
  const described = ["int 9223372036854775809", "float 1.152921504606847e+18", "str 😀", "NoneType None"];
  assert.deepEqual((await run("describe", values)).result, described);
  const lookalike = { $blob: "0".repeat(64), json: true };
  assert.deepEqual((await run("echo", lookalike)).result, lookalike);
});

test("concurrent submits and waits share requests, and each gets its own result or error", async () => {
  let requests = 0;
  const send: typeof fetch = (address, options) => {
    requests += 1;
    return fetch(address, options);
  };
  const counted = new Client({ servers, fetch: send });
  const data = Array.from({ length: 400 }, (_, at) => (at === 399 ? "ü".repeat(1_500_000) : at));
  const submits = data.map((value) => counted.submit("echo", value));
  const refused = counted.submit("echo", 0, { dependencies: [crypto.randomUUID()] });
  const aborted = new AbortController();
  const withdrawn = counted.submit("echo", 0, { signal: aborted.signal, labels: { withdrawn: "yes" } });
  aborted.abort();
  await Promise.all([assert.rejects(refused, /at \/dependencies\/0/), assert.rejects(withdrawn, { name: "AbortError" })]);
  const submitted = await Promise.all(submits);
  const tasks = await Promise.all(submitted.map(({ id }) => counted.wait(id)));
  assert.deepEqual(Object.keys(submitted[300] ?? {}).sort(), Object.keys(submitted[0] ?? {}).sort());
  assert.deepEqual(
    tasks.map(({ result }) => result),
    data,
  );
  assert.deepEqual((await client.list({ label: "withdrawn=yes" })).items, []);
  // Waits for unfinished tasks can take several rounds, so only finished ones are counted.
  requests = 0;
  await Promise.all(submitted.slice(0, -1).map(({ id }) => counted.wait(id)));
  await Promise.all(data.slice(0, -1).map((value) => counted.submit("echo", value)));
  assert.ok(requests < 120, `${requests} requests were sent`);
});

test("large values and blobs travel in both directions", async () => {
  for (const padding of ["", "ü".repeat(1_500_000)]) {
    const data = { file: await client.uploadBlob(Buffer.from("quiet")), padding };
    const options = { idempotency_key: `large ${padding.length}` };
    const { id } = await client.submit("shout", data, options);
    assert.equal((await new Client(servers).submit("shout", data, options)).id, id);
    const { result, task_data } = await client.wait<typeof data>(id);
    assert.deepEqual(task_data, data);
    assert.ok(result?.file instanceof StoredBlob && result.padding === padding);
    assert.equal(Buffer.from(await client.downloadBlob(result.file)).toString(), "QUIET");
    const end = (await Array.fromAsync(client.follow(id))).at(-1);
    assert.deepEqual(end?.type === "end" && end.result, result);
  }
  await assert.rejects(client.submit("echo", "a".repeat(65 << 20)), { name: "NotJsonError", message: /limit is 64 MiB/ });
});

test("a failed task is returned, and can be retried with other data", async () => {
  const task = await run("fail_unless", false);
  assert.deepEqual([task.status, task.error?.code], ["failed", "broken"]);
  await client.retry(task.id, { task_data: true });
  assert.equal((await client.wait(task.id)).result, "fixed");
});

test("the first answer counts, and must match the schema", async () => {
  const [id, question] = await asking();
  await assert.rejects(client.answer(id, question, "yes"), { name: "ProblemError", status: 422 });
  await client.answer(id, question, false, { by: "Zoë" });
  await assert.rejects(client.answer(id, question, true), { status: 409, message: /already answered by Zoë/ });
  assert.equal((await client.wait(id)).result, false);
});

test("a waiting task can be cancelled", async () => {
  const [id] = await asking();
  await client.cancel(id);
  assert.equal((await client.wait(id)).status, "cancelled");
});

test("a submit and a signal take effect once, although their responses are lost", async () => {
  const lossy = () => new Client({ servers, fetch: losingResponses(2) });
  const { id } = await lossy().submit("collect", 3, { labels: { test: "lossy" } });
  await lossy().sendSignal(id, "a/b ü", 1);
  for (const _ of [1, 2]) await client.sendSignal(id, "a/b ü", 2, { idempotency_key: "key" });
  await assert.rejects(client.sendSignal(id, "a/b ü", 2, { idempotency_key: "ключ" }), /must be ASCII/);
  await client.sendSignal(id, "a/b ü");
  assert.deepEqual((await client.wait(id)).result, [1, 2, null]);
  assert.equal((await client.list({ label: "test=lossy" })).items.length, 1);
  assert.deepEqual(await client.request("get", `/tasks/${id}/result`, { query: { consistency: undefined } }), [1, 2, null]);
});

test("an answer or a retry whose response is lost is reported as possibly applied", async () => {
  const inDoubt = { name: "UnreachableError", mayHaveApplied: true, message: /may have been applied/ };
  const [id, question] = await asking();
  await assert.rejects(new Client({ servers, fetch: losingResponses(1) }).answer(id, question, true), inDoubt);
  const failed = await run("fail_unless", false);
  await assert.rejects(new Client({ servers, fetch: losingResponses(1) }).retry(failed.id), inDoubt);
  assert.equal((await client.wait(failed.id)).attempts, 2);
});

test("sessions are read across pages", async () => {
  const session = "a/../b ?#%ü";
  assert.deepEqual([await client.session(session), (await client.sessionItems(session)).items], [undefined, []]);
  const numbers = Array.from({ length: 2_400 }, (_, at) => at + 1);
  for (const at of [0, 800, 1_600]) await run("remember", numbers.slice(at, at + 800), { session });
  assert.deepEqual((await client.session(session))?.state, { count: 800 });
  assert.deepEqual(await client.sessionItems(session), { items: numbers, last_number: 2_400, dropped: 0 });
  assert.deepEqual((await client.sessionItems(session, { last: 1_500 })).items, numbers.slice(-1_500));
  assert.deepEqual((await client.sessionItems(session, { after: 2_398 })).items, [2_399, 2_400]);
});

test("a session is written once, awaited, listed and deleted", async () => {
  const created = client.waitForSession("ann/ü", 0);
  await new Client({ servers, fetch: losingResponses(1) }).updateSession("ann/ü", { append: [1], title: "Imported" });
  assert.equal((await created)?.title, "Imported");
  assert.deepEqual((await client.sessionItems("ann/ü")).items, [1]);
  await client.submit("without-agent", 1, { session: "ann/üü", session_title: "Newer" });
  const { items } = await client.sessions({ prefix: "ann/", order: "used" });
  assert.deepEqual(
    items.map(({ title }) => title),
    ["Newer", "Imported"],
  );
  await assert.rejects(client.sessions({ prefix: undefined }), TypeError);
  await client.deleteSession("ann/üü", { force: true });
  assert.equal(await client.waitForSession("ann/üü", Number(items[0]?.revision)), undefined);
});

test("a proxy that resolves dots never leads to another session", async () => {
  await run("remember", [1], { session: "theirs" });
  const proxied = new Client({ servers, fetch: (url, options) => fetch(decodeURIComponent(String(url)), options) });
  for (const name of ["mine/../theirs", "./theirs", "/theirs", "theirs?", "theirs#", "%74heirs", ".\\theirs"]) {
    await assert.rejects(proxied.session(name), /rewrites paths/);
    await assert.rejects(proxied.sessionItems(name), /rewrites paths/);
    assert.equal(await client.session(name), undefined);
  }
  assert.deepEqual((await proxied.sessionItems("theirs")).items, [1]);
});

test("errors name the call and the remedy", async (t) => {
  await assert.rejects(client.submit("echo", 1, { maxCost: 1 } as object), {
    status: 422,
    message: /^submit\("echo"\).*maxCost/,
  });
  await assert.rejects(client.get(crypto.randomUUID()), { name: "ProblemError", status: 404, code: "not_found" });
  await assert.rejects(client.follow(crypto.randomUUID()).next(), { status: 404, message: /^follow/ });
  await assert.rejects(client.wait({ id: "a" } as never), /For a task, pass its id/);
  await assert.rejects(client.list({ session: undefined, cursor: null }), /the filter session has no value/);
  await assert.rejects(client.session(".."), /cannot be used as an id or a name/);
  assert.throws(() => new Client("localhost:8080"), /must have the form http:/);
  assert.throws(() => new Client("http://me:secret@localhost"), /^(?!.*secret).*without a password/);
  assert.throws(() => new Client({ server: servers } as object), /unknown option server/);
  const absent = new Client({ servers: await serve(t), timeoutMs: 300 });
  const refused = { name: "UnreachableError", mayHaveApplied: false, message: /ECONNREFUSED.*taskquorum dev/ };
  await assert.rejects(absent.submit("echo"), refused);
  await assert.rejects(absent.wait("a"), refused);
  const page = await serve(t, (_, response) => response.writeHead(200, { "Content-Type": "text/html" }).end("<p>"));
  await assert.rejects(new Client(page).get("a"), /is not from a node/);
  await assert.rejects(new Client(servers.replaceAll("http:", "https:")).get("a"), /Write its address with http:/);
});

test("servers that refuse, hang or fail are passed over", async (t) => {
  const bad = [await serve(t), await serve(t, () => {}), await serve(t, (_, response) => response.writeHead(502).end())];
  const { id } = await new Client({ servers: [...bad, ...servers.split(",")] }).submit("echo", 1);
  assert.equal((await client.wait(id)).result, 1);
});

test("a signal ends a wait and a stream, but not the task", async () => {
  const [id] = await asking();
  await assert.rejects(client.wait(id, { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  await assert.rejects(Array.fromAsync(client.follow(id, { signal: AbortSignal.timeout(300) })), { name: "TimeoutError" });
  await assert.rejects(client.cancel(id, { signal: AbortSignal.abort() }), { name: "AbortError" });
  const { signal } = new AbortController();
  for await (const _ of client.follow(id, { signal })) break;
  assert.equal((await client.get(id, { signal })).status, "input_required");
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("a stream that breaks after every few bytes delivers its text once", async () => {
  const text = "Grüße 😀 from the hive";
  const breaking: typeof fetch = async (url, options) => {
    const response = await fetch(url, options);
    let left = 330;
    const transform = (chunk: Uint8Array, stream: TransformStreamDefaultController) => {
      for (const byte of chunk) if (left-- > 0) stream.enqueue(Uint8Array.of(byte));
      if (left <= 0) stream.terminate();
    };
    return new Response(response.body?.pipeThrough(new TransformStream({ transform })), response);
  };
  const { id } = await client.submit("speak", text);
  const events = await Array.fromAsync(new Client({ servers, fetch: breaking }).follow(id));
  assert.equal(textOf(events), `${text} `);
  const at = events.findIndex(({ type }) => type === "text");
  assert.equal(textOf(await Array.fromAsync(client.follow(id, { after: events[at]?.id }))), textOf(events.slice(at + 1)));
});

test("submits, a wait and a stream outlast the leader", async () => {
  const [id, question] = await asking();
  const brief = servers.split(",").map((one) => new Client({ servers: one, timeoutMs: 1_000 }));
  await Promise.all(brief.map((one) => one.get(id)));
  const watching = Promise.all(brief.flatMap((one) => [one.wait(id), Array.fromAsync(one.follow(id)).then((all) => all.at(-1))]));
  let isBack = false;
  const killed = kill("leader").finally(() => {
    isBack = true;
  });
  for (let count = 0; !isBack && count < 5_000; count++) assert.equal((await run("echo", count)).result, count);
  await killed;
  await client.answer(id, question, true);
  for (const last of await watching) assert.equal(last && "result" in last && last.result, true);
});

test("a node with TLS and tokens needs its CA and a token", async () => {
  const { url, token, ca } = (await (await post("/guarded")).json()) as Record<string, string>;
  const program = `import { Client } from ${JSON.stringify(import.meta.resolve("../src/index.ts"))};
    console.log(await new Client().submit("echo").then((task) => task.status, (error) => error.status ?? error.message));`;
  const submit = async (env: object) => {
    const options = { env: { TASKQUORUM_SERVER: url, ...env } };
    return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], options)).stdout.trim();
  };
  assert.equal(await submit({ NODE_EXTRA_CA_CERTS: ca, TASKQUORUM_TOKEN: `${token}\n` }), "ready");
  assert.equal(await submit({ NODE_EXTRA_CA_CERTS: ca }), "401");
  assert.match(await submit({ TASKQUORUM_TOKEN: token }), /NODE_EXTRA_CA_CERTS/);
});
