// Runs the conformance suite: node conformance/main.ts [--sdk python] [--programs 200] [--first 0] [--mix io] [--mutants]
//
// `--memory` runs the programs in the test environment instead of a cluster.
// `--retries` runs agent loops that are retried or forked from a step, and checks that no kept payment is made again.
// `--mutants` removes one rule at a time from a copy of the SDK, to show that the rule is needed and that the oracle notices.

import { parseArgs } from "node:util";
import { startSite } from "../test/support.ts";
import { type Campaign, campaign } from "./campaign.ts";
import { campaignInMemory } from "./in-memory.ts";
import { MUTANTS, RETRY_MUTANTS } from "./mutants.ts";
import { withPlantedBug } from "./planted.ts";
import { retryCampaign } from "./retries/campaign.ts";

const text = (value: string) => ({ type: "string", default: value }) as const;
const { values } = parseArgs({
  options: {
    sdk: text("typescript"),
    programs: text("200"),
    first: text("0"),
    mix: text("plain"),
    mutants: { type: "boolean" },
    memory: { type: "boolean" },
    retries: { type: "boolean" },
  },
});
let close = async (): Promise<unknown> => undefined;
let servers = process.env.TASKQUORUM_SERVER;
// These campaigns run their agents in this process, which would print every planned failure.
if (values.memory || values.retries) console.error = () => {};
if (!values.memory && servers === undefined) {
  const site = await startSite((given) => {
    close = given;
  });
  servers = site.servers;
}
const settings = { ...values, servers, programs: Number(values.programs), first: Number(values.first) } as Campaign;

function runPlanted(source: string) {
  if (values.retries) return retryCampaign({ ...settings, source });
  return campaign({ ...settings, limitMs: 15_000, env: { SDK: source, KEPT_MAX: "0" } });
}

function run() {
  if (values.retries) return retryCampaign(settings);
  return values.memory ? campaignInMemory(settings) : campaign(settings);
}

if (values.mutants) {
  for (const [name, mutant] of Object.entries(values.retries ? RETRY_MUTANTS : MUTANTS)) {
    const { problems, ...counts } = await withPlantedBug<{ problems: string[] }>(mutant, runPlanted);
    console.log(name, problems.length > 0 ? "was noticed" : "SURVIVED", JSON.stringify(counts));
    if (problems.length === 0) process.exitCode = 1;
  }
} else {
  const { problems, ...counts } = await run();
  console.log([...problems.slice(0, 20), JSON.stringify(counts)].join("\n"));
  if (problems.length > 0) process.exitCode = 1;
}
await close();
