// Runs generated programs on a real cluster while it kills the agents with SIGKILL, and judges each program.

import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { appendFileSync, closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Task } from "../src/index.ts";
import { PYTHON, ROOT } from "../test/support.ts";
import { generate, type Mix, type Program } from "./generate.ts";
import { type Line, summarize } from "./oracle.ts";
import { faultyProxy } from "./proxy.ts";

const INTERPRETERS = {
  typescript: [process.execPath, join(import.meta.dirname, "agent.ts")],
  python: [PYTHON, "-m", "tests.typescript.interpreter"],
};
const PARALLEL = 20;
const FAULT_SHARE = 0.03;
/** The average number of step executions between kills. A count, unlike a time, does not depend on the machine's load. */
const KILL_AFTER = 80;

export interface Campaign {
  servers: string;
  sdk: keyof typeof INTERPRETERS;
  programs: number;
  first?: number;
  mix?: Mix;
  /** The time after which a program counts as stuck. */
  limitMs?: number;
  env?: Record<string, string>;
}

export async function campaign({ servers, sdk, programs, first = 0, mix = "plain", limitMs = 90_000, env }: Campaign) {
  const [client, folder] = [new Client(servers), mkdtempSync(join(tmpdir(), "conformance-"))];
  const proxy = await faultyProxy(servers.split(",")[0] ?? "", FAULT_SHARE);
  const ledger = join(folder, "ledger");
  const [file, byTask, executions] = [openSync(ledger, "a+"), new Map<string, Line[]>(), new Map<number | undefined, number>()];
  const finished: [Task, Program][] = [];
  let [isDone, kills, next, rest] = [false, 0, first, ""];

  function readLedger() {
    const texts = (rest + readFileSync(file, "utf8")).split("\n");
    rest = texts.pop() ?? "";
    for (const line of texts.map((text) => JSON.parse(text) as Line)) {
      byTask.set(line.task, byTask.get(line.task) ?? []);
      byTask.get(line.task)?.push(line);
      if (line.type === "work") executions.set(line.process, (executions.get(line.process) ?? 0) + 1);
    }
  }

  async function runAgents() {
    while (!isDone) {
      const [id, [command = "", ...rest]] = [`conformance-${randomUUID()}`, INTERPRETERS[sdk]];
      const own = { LEDGER: ledger, TASKQUORUM_AGENT_ID: id, TASKQUORUM_SERVER: proxy.url, KEPT_MAX: kills % 2 ? "0" : "128" };
      const child = spawn(command, rest, { cwd: ROOT, env: { ...process.env, ...own, ...env }, stdio: "inherit" });
      const [limit, kill] = [KILL_AFTER * 2 * Math.random(), () => child.kill("SIGKILL")];
      process.on("exit", kill);
      for (; !isDone && (executions.get(child.pid) ?? 0) < limit; await sleep(50)) {
        if (child.exitCode !== null) throw new Error(`an agent has ended by itself with the code ${child.exitCode}`);
        readLedger();
      }
      kill();
      process.off("exit", kill);
      kills++;
      // Usually unregister the killed agent, so that its tasks resume at once. One time in ten, let its lease expire.
      if (isDone || Math.random() < 0.9) await client.request("DELETE", `/agents/${id}`).catch(() => {});
    }
  }

  async function actAsPeople() {
    for (; !isDone; await sleep(300)) {
      type Inbox = { questions: { task_id: string; question: { id: number; prompt: string } }[] };
      for (const { task_id, question } of (await client.request<Inbox>("GET", "/inbox?limit=1000")).questions) {
        appendFileSync(ledger, `${JSON.stringify({ type: "asked", task: task_id, input: question.prompt })}\n`);
        await client.answer(task_id, question.id, `${question.prompt}|${randomUUID().slice(0, 6)}`).catch(() => {});
      }
      // Retry the parked tasks. They were parked because this test kept killing their agents, and not through a fault of their
      // own.
      for (const { id } of (await client.list({ status: "parked" })).items) await client.retry(id).catch(() => {});
    }
  }

  async function runPrograms() {
    while (next < first + programs) {
      const program = generate(next++, mix);
      const { id } = await client.submit("program", program, { retry: { max_attempts: 20, backoff_ms: 20, factor: 1 } });
      for (let count = 0; count < program.signals; count++) {
        await sleep(Math.random() * 600);
        await client.sendSignal(id, "s", `signal ${count}`).catch(() => {});
      }
      const signal = AbortSignal.timeout(limitMs);
      let task = await client.get(id);
      for (; !signal.aborted && task.completed_at === null; await sleep(task.status === "parked" ? 100 : 0)) {
        task = await client.wait(id, { signal }).catch(() => client.get(id));
      }
      if (task.completed_at === null) await client.cancel(id, { mode: "kill" });
      finished.push([task, program]);
    }
  }

  try {
    const running = Promise.all(Array.from({ length: PARALLEL }, runPrograms)).finally(() => {
      isDone = true;
    });
    await Promise.all([running, runAgents(), runAgents(), actAsPeople()]);
    readLedger();
  } finally {
    isDone = true;
    proxy.close();
    closeSync(file);
    rmSync(folder, { recursive: true });
  }
  const cases = finished.map(([task, program]) => ({ task, program, lines: byTask.get(task.id) ?? [] }));
  return { ...summarize(cases, mix), kills, ...proxy.faults };
}
