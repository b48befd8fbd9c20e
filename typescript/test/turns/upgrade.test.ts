// Leaves a turn waiting on the previous release's SDK, and resumes it on this one. It is started like rules.test.ts.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, describe, test } from "node:test";
import { ROOT } from "../support.ts";
import { DONE, REFUND } from "./cases.ts";
import { ADAPTERS, client, inConversation } from "./conversation.ts";
import { BILLED } from "./provider.ts";

const earlier = mkdtempSync(`${tmpdir()}/taskquorum-earlier-`);
after(() => rmSync(earlier, { recursive: true }));
const folders = ["pysrc/taskquorum", "typescript/src", "typescript/package.json"];
const archive = execFileSync("git", ["archive", String(process.env.PREVIOUS_COMMIT), ...folders], {
  cwd: ROOT,
  maxBuffer: 1 << 28,
});
execFileSync("tar", ["-x", "-C", earlier], { input: archive });
cpSync(`${ROOT}/typescript/test/turns`, `${earlier}/typescript/test/turns`, { recursive: true });
symlinkSync(`${ROOT}/typescript/node_modules`, `${earlier}/typescript/node_modules`);

describe("a turn that the previous release has left waiting", { concurrency: 2 }, () => {
  for (const adapter of ADAPTERS) {
    test(`${adapter.type} resumes without paying again`, { timeout: 120_000 }, () =>
      inConversation(adapter, async (chat) => {
        await adapter.killAndRestart(earlier);
        // The window has moved, and has reasoning and a turn that ends with a tool's result.
        chat.options.data = { turns: 2 };
        await chat.say("Hello", DONE);
        await chat.say("Think", { reasoning: "Hm.", calls: ["lookup"] }, { reasoning: "Aha.", ...DONE });
        await chat.say("Look", { reasoning: "Hm.", calls: ["lookup"] }, { status: 500 });
        await chat.start("Refund", { reasoning: "Hm.", calls: ["lookup"] }, { reasoning: "Well.", ...REFUND }, DONE);
        await client.wait(chat.turn, { until: "input_required" });
        await adapter.killAndRestart();
        await chat.answer(true);
        assert.equal((await chat.finish()).at(-1), "Done.");
        assert.deepEqual(chat.ran, ["lookup", "lookup", "lookup", "refund"]);
        const releases = chat.sdks.map((path) => (path.includes(earlier) ? "previous" : "current"));
        assert.deepEqual(releases, ["previous", "previous", "previous", "current"]);
        assert.deepEqual([chat.requests.length, await chat.spent()], [8, 7 * BILLED]);
      }),
    );
  }
});
