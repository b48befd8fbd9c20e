import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { PYTHON, ROOT, startSite } from "./support.ts";

const PACKAGE = join(ROOT, "typescript");
const read = (name: string) => readFileSync(join(ROOT, name), "utf8");
const run = (cwd: string, [command = "", ...rest]: string[], options = {}) =>
  execFileSync(command, rest, { cwd, encoding: "utf8", maxBuffer: 1 << 24, ...options });

test("the wire types, the version and the licence are those of the server", () => {
  const input = run(ROOT, [PYTHON, "-m", "tools.docs.openapi"]);
  run(PACKAGE, ["node", "scripts/wire-types.ts", "--check"], { input });
  assert.equal(JSON.parse(read("typescript/package.json")).version, JSON.parse(input).info.version);
  assert.equal(read("typescript/LICENSE"), read("LICENSE"));
});

test("the lock files name no registry", () => {
  for (const folder of ["typescript", "examples/chat"])
    assert.doesNotMatch(read(`${folder}/package-lock.json`), /"resolved": "http/);
});

test("the packed SDK passes publint and attw, and runs the examples of the manual outside the checkout", async (t) => {
  const { servers } = await startSite();
  const folder = mkdtempSync(join(tmpdir(), "taskquorum-package-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const archive = join(folder, run(PACKAGE, ["npm", "pack", "--silent", "--pack-destination", folder]).trim());
  run(PACKAGE, ["npx", "--no", "--", "publint", "--strict", archive]);
  run(PACKAGE, ["npx", "--no", "--", "attw", "--profile", "esm-only", archive]);

  writeFileSync(join(folder, "package.json"), '{"type": "module"}');
  run(folder, ["npm", "install", "--offline", "--no-audit", "--silent", archive]);
  const example = (page: string) => /```ts\n(.*?)```/s.exec(read(`docs/guides/${page}.md`))?.[1];
  writeFileSync(join(folder, "routes.ts"), `${example("chat")}`);
  const program = `${example("typescript")}
    import { resume, send } from "./routes.js";
    // @ts-expect-error
    const wrong = () => client.submit("echo", 1, { when_busy: "never" });
    for (const response of [await resume("a"), await send("a", "1", "Hello"), await resume("a")]) {
      console.log(response.status);
      await response.body?.cancel();
    }`;
  writeFileSync(join(folder, "main.ts"), program);
  run(folder, [join(PACKAGE, "node_modules/.bin/tsc"), "--strict", "--module", "nodenext", "main.ts"]);
  const output = run(folder, ["node", "main.js"], { env: { ...process.env, TASKQUORUM_SERVER: servers }, timeout: 60_000 });
  assert.equal(output, "completed 5\n204\n200\n200\n");
});
