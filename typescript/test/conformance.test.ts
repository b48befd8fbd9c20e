import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { campaign } from "../conformance/campaign.ts";
import { campaignInMemory } from "../conformance/in-memory.ts";
import { MUTANTS, RETRY_MUTANTS } from "../conformance/mutants.ts";
import { startSite } from "./support.ts";

const { servers } = await startSite();

for (const [sdk, mix, programs] of [
  ["typescript", "plain", 60],
  ["typescript", "local", 20],
  ["python", "plain", 20],
] as const) {
  test(`${programs} ${mix} programs in ${sdk} are right despite kills, lost responses and repeated deliveries`, async () => {
    const { problems, right } = await campaign({ servers, sdk, mix, programs });
    assert.deepEqual(problems, []);
    assert.ok(right > 0.8 * programs);
  });
}

test("200 programs are right in the test environment, despite crashes", async (t) => {
  t.mock.method(console, "error", () => {});
  const { problems, right } = await campaignInMemory({ programs: 200 });
  assert.deepEqual(problems, []);
  assert.ok(right > 160);
});

test("every mutant still applies to the source", () => {
  for (const [name, [file, part]] of Object.entries({ ...MUTANTS, ...RETRY_MUTANTS })) {
    assert.ok(readFileSync(new URL(`../src/${file}`, import.meta.url), "utf8").includes(part), name);
  }
});
