// Runs generated programs in the test environment, with crashes, and judges them by the same oracle as on a cluster.

import { TaskFailed } from "../src/agent/index.ts";
import { TestEnvironment } from "../src/testing/index.ts";
import type { Campaign } from "./campaign.ts";
import { generate, type Mix, randomFrom } from "./generate.ts";
import { interpreter } from "./interpreter.ts";
import { type Case, type Line, summarize } from "./oracle.ts";

const PARALLEL = 20;
const CRASHES = 3;
/** Most programs pass about this many points at which they can crash. */
const POINTS = 60;

export async function campaignInMemory({ programs, first = 0, mix = "plain" }: Pick<Campaign, "programs" | "first" | "mix">) {
  const cases: Case[] = [];
  let next = first;
  async function runPrograms() {
    while (next < first + programs) cases.push(await runProgram(next++, mix));
  }
  await Promise.all(Array.from({ length: PARALLEL }, runPrograms));
  return summarize(cases, mix);
}

async function runProgram(seed: number, mix: Mix): Promise<Case> {
  const program = generate(seed, mix);
  const random = randomFrom(seed);
  const lines: Line[] = [];
  const note = (line: object) => lines.push(line as Line);
  const functions = interpreter({ note, linesOf: () => lines }, TaskFailed);
  const environment = new TestEnvironment().task("program", functions.program).task("child", functions.child);
  const task = await environment.run("program", program, {
    retry: { max_attempts: 20, backoff_ms: 20, factor: 1 },
    signals: Array.from({ length: program.signals }, (_, at) => ({ name: "s", value: `signal ${at}`, afterMs: random() * 1500 })),
    crashAt: Array.from({ length: CRASHES }, () => Math.ceil(random() * POINTS)),
    answers({ prompt }) {
      note({ type: "asked", input: prompt });
      return `${prompt}|${lines.length}`;
    },
  });
  return { task, lines, program };
}
