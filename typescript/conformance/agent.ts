// An agent that interprets generated programs, and keeps its ledger in a file.

import { appendFileSync, readFileSync } from "node:fs";
import { interpreter } from "./interpreter.ts";

const { LEDGER = "", SDK = "../src", KEPT_MAX = "128" } = process.env;
const { Agent, TaskFailed } = (await import(`${SDK}/agent/index.ts`)) as typeof import("../src/agent/index.ts");
const note = (line: object) => appendFileSync(LEDGER, `${JSON.stringify({ ...line, process: process.pid })}\n`);

function linesOf(task: string) {
  const lines = readFileSync(LEDGER, "utf8").split("\n").slice(0, -1);
  return lines.filter((text) => text.includes(task)).map((text) => JSON.parse(text));
}

console.error = () => {};
const { program, child } = interpreter({ note, linesOf }, TaskFailed);
await new Agent({ slots: 200, keptMax: Number(KEPT_MAX) }).task("program", program).task("child", child).run();
