// Runs the conformance suite: node conformance/main.ts [--sdk python] [--programs 200] [--first 0] [--mix io] [--mutants]
//
// `--memory` runs the programs in the test environment instead of a cluster.
// `--mutants` removes one rule at a time from a copy of the SDK, to show that the rule is needed and that the oracle notices.

import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { startSite } from "../test/support.ts";
import { type Campaign, campaign } from "./campaign.ts";
import { campaignInMemory } from "./in-memory.ts";
import { MUTANTS } from "./mutants.ts";

const text = (value: string) => ({ type: "string", default: value }) as const;
const { values } = parseArgs({
  options: {
    sdk: text("typescript"),
    programs: text("200"),
    first: text("0"),
    mix: text("plain"),
    mutants: { type: "boolean" },
    memory: { type: "boolean" },
  },
});
let close = async (): Promise<unknown> => undefined;
let servers = process.env.TASKQUORUM_SERVER;
if (values.memory) console.error = () => {};
else if (servers === undefined) {
  const site = await startSite((given) => {
    close = given;
  });
  servers = site.servers;
}
const settings = { ...values, servers, programs: Number(values.programs), first: Number(values.first) } as Campaign;

if (values.mutants) {
  for (const [name, [file, before, after]] of Object.entries(MUTANTS)) {
    const copy = mkdtempSync(join(tmpdir(), "mutant-"));
    cpSync(join(import.meta.dirname, "../src"), copy, { recursive: true });
    writeFileSync(join(copy, "package.json"), '{"type": "module"}');
    writeFileSync(join(copy, file), readFileSync(join(copy, file), "utf8").replace(before, after));
    const { problems, ...counts } = await campaign({ ...settings, limitMs: 15_000, env: { SDK: copy, KEPT_MAX: "0" } });
    console.log(name, problems.length > 0 ? "was noticed" : "SURVIVED", JSON.stringify(counts));
    if (problems.length === 0) process.exitCode = 1;
    rmSync(copy, { recursive: true });
  }
} else {
  const { problems, ...counts } = await (values.memory ? campaignInMemory : campaign)(settings);
  console.log([...problems.slice(0, 20), JSON.stringify(counts)].join("\n"));
  if (problems.length > 0) process.exitCode = 1;
}
await close();
