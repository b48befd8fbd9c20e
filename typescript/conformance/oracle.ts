// Checks one task against the ledger, the file in which a test program logs its actions. It does not use the SDK or journal.
//
// The function's last run was not interrupted, so it serves as the reference: every external action of every attempt must match a
// call in that run. In addition, no effect may happen twice, and no step may run again after its result was used.

import type { Task } from "../src/index.ts";
import type { TestedTask } from "../src/testing/index.ts";
import type { Mix, Program } from "./generate.ts";

export type Line = Record<"type" | "task" | "run" | "op" | "input" | "value" | "token" | "result", string> & {
  is_failing?: boolean;
  process?: number;
};
export type Case = { task: Task | TestedTask; lines: Line[]; program: Program };
type Verdict = "right" | "wrong" | "refused" | "failed" | "stuck";

const REFUSALS = ["not_durable", "needs_key", "replay_diverged", "step_changed"];

export function summarize(cases: Case[], mix: Mix) {
  const verdicts: Record<Verdict, number> = { right: 0, failed: 0, refused: 0, wrong: 0, stuck: 0 };
  const problems: string[] = [];
  for (const one of cases) {
    const [verdict, reason] = judge(one);
    verdicts[verdict]++;
    const isExpected = verdict === "right" || verdict === "failed" || (verdict === "refused" && mix === "io");
    if (!isExpected) problems.push(`${verdict}: seed ${one.program.seed}, task ${one.task.id}: ${reason}`);
  }
  return { ...verdicts, problems };
}

function judge({ task, lines, program }: Case): [Verdict, string] {
  const [works, seen] = [lines.filter(({ type }) => type === "work"), lines.filter(({ type }) => type === "see")];
  const swapped = seen.find(({ op, input, value }) => op !== "sleep" && op !== "signal" && !value.startsWith(`${input}|`));
  if (swapped) return ["wrong", `the call ${swapped.input} received ${swapped.value}`];

  const delivered = new Set<string>();
  const successes = new Set(works.filter((work) => !work.is_failing).map((work) => work.token));
  for (const line of lines) {
    if (line.type === "see" && successes.has(line.value)) delivered.add(line.input);
    if (line.type === "work" && delivered.has(line.input)) return ["wrong", `${line.input} ran again after its result was used`];
  }
  const effects = works.filter(({ op }) => op === "effect").map(({ input }) => input);
  if (new Set(effects).size < effects.length) return ["wrong", `an effect happened twice among ${effects}`];

  const { code = "", message = "" } = task.error ?? {};
  if (task.status === "failed" && REFUSALS.includes(code)) return ["refused", `${code}: ${message}`];
  if (task.status === "failed" && message.includes("|")) return ["failed", "a step's error was not handled"];
  if (task.status !== "completed") return ["stuck", `${task.status} ${code} ${message}`];

  const last = lines.findLast((line) => line.type === "return" && line.result === task.result);
  if (last === undefined) return ["wrong", "no run returned the task's result"];
  const calls = new Set(lines.filter((line) => line.type === "call" && line.run === last.run).map((line) => line.input));
  const stray = lines.find((line) => (line.type === "work" || line.type === "asked") && !calls.has(line.input));
  if (stray) return ["wrong", `${stray.input} happened, but the finished run never called it`];

  const signals = seen.filter((line) => line.run === last.run && line.op === "signal").map((line) => line.value);
  const isEachOnce = signals.length === program.signals && new Set(signals).size === signals.length;
  return isEachOnce ? ["right", ""] : ["wrong", `the signals received were ${signals}`];
}
