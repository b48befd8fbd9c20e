// Runs generated agent loops on a real cluster, retries or forks them from a step, and answers their questions.

import { randomUUID } from "node:crypto";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Task, type wire } from "../../src/index.ts";
import { type Identity, idOf } from "../../src/replay/journal.ts";
import { Conversation, type Data } from "./conversation.ts";
import { generate, type Payment, type Rewind } from "./programs.ts";
import { APPROVAL, Shop } from "./shop.ts";

const PROGRAMS_AT_ONCE = 16;
const POLL_MS = 150;
/** The time after which a task counts as stuck. */
const LIMIT_MS = 60_000;

type Preview = { steps: (Identity & { action: string })[] };

export interface RetryCampaign {
  servers: string;
  programs: number;
  first?: number;
  /** The folder with the sources of the SDK that runs the agent. */
  source?: string;
}

export async function retryCampaign({ servers, programs, first = 0, source }: RetryCampaign) {
  const folder = source ?? join(import.meta.dirname, "../../src");
  const { Agent } = (await import(join(folder, "agent/index.ts"))) as typeof import("../../src/agent/index.ts");
  const { durableTools } = (await import(join(folder, "ai/index.ts"))) as typeof import("../../src/ai/index.ts");
  const shops = Array.from({ length: programs }, (_, at) => new Shop(generate(first + at)));
  const taskType = `loop-${randomUUID()}`;
  // With `keptMax: 0`, every child, question and long sleep causes a replay.
  const agent = new Agent({ servers, slots: 100, keptMax: 0, drainGraceMs: 0 });
  agent.task(
    taskType,
    (ctx, data: Data) => new Conversation(shops[data.seed - first] as Shop, ctx, { taskType, durableTools }).run(data),
    { retry: { max_attempts: 1 } },
  );
  const stopping = new AbortController();
  const serving = agent.serve(stopping.signal);
  const client = new Client(servers);
  const waiting = shops.values();
  async function operateNext(): Promise<void> {
    for (const shop of waiting) await new Operator(client, shop, taskType).run();
  }
  try {
    await Promise.all(Array.from({ length: PROGRAMS_AT_ONCE }, operateNext));
  } finally {
    stopping.abort();
    await serving;
  }
  return summarize(shops);
}

function summarize(shops: Shop[]) {
  const problems = shops.filter(({ faults }) => faults.length > 0).map((shop) => shop.report());
  const sum = (name: keyof Shop["counts"]): number => shops.reduce((total, { counts }) => total + counts[name], 0);
  const sumRuns = (name: keyof Shop["runs"]): number => shops.reduce((total, { runs }) => total + runs[name], 0);
  return {
    problems,
    right: shops.length - problems.length,
    wrong: problems.length,
    rewinds: sum("rewinds"),
    payments: sum("payments"),
    kept: sum("kept"),
    verified: sum("verified"),
    asked: sum("asked"),
    runs: {
      completed: sumRuns("completed"),
      failedAsPlanned: sumRuns("failedAsPlanned"),
      refused: sumRuns("refused"),
      asking: sumRuns("asking"),
    },
  };
}

/** Takes one program through its retries and forks. */
class Operator {
  readonly #client: Client;
  readonly #shop: Shop;
  readonly #taskType: string;
  /** The value of a label that the task's children and forks inherit. */
  readonly #label = randomUUID();

  constructor(client: Client, shop: Shop, taskType: string) {
    this.#client = client;
    this.#shop = shop;
    this.#taskType = taskType;
  }

  async run(): Promise<void> {
    const { seed, rewinds } = this.#shop.program;
    const submitted = await this.#client.submit(this.#taskType, { seed, version: 0 }, { labels: { program: this.#label } });
    let id: string = submitted.id;
    await this.#finish(id);
    for (const rewind of rewinds) {
      if (this.#shop.faults.length > 0) return;
      id = await this.#rewind(id, rewind);
      await this.#finish(id);
    }
  }

  async #rewind(id: string, { operation, hasNewData, isFromModel, choice }: Rewind): Promise<string> {
    const shop = this.#shop;
    const rows = await this.#steps(id);
    const starts = rows.filter(({ name }) => name === "model" || !isFromModel);
    const start = starts[choice % starts.length] as wire.StepShown;
    const query = { from_step: start.number, fork: operation === "fork" };
    const preview = await this.#client.request<Preview>("GET", `/tasks/${id}/steps/preview`, { query });
    // The response lists the effects with these two actions. The era must begin before the task runs again.
    const keptIds = new Set(preview.steps.filter(({ action }) => action === "keep" || action === "verify").map(idOf));
    const kept = rows.filter((row) => row.kind === "effect" && keptIds.has(idOf(row)));
    shop.beginEra(`a ${operation}${hasNewData ? " with new data" : ""} from the ${start.kind} ${start.name} #${start.n}`, kept);
    if (hasNewData) shop.version = shop.counts.rewinds;
    const task_data = hasNewData ? { seed: shop.program.seed, version: shop.version } : undefined;
    const body = { from_step: start.number, task_data };
    return (await this.#client.request<{ id: string }>("POST", `/tasks/${id}/${operation}`, { body })).id;
  }

  /** Answers the questions of the task and its descendants until it has ended, and judges it. */
  async #finish(id: string): Promise<void> {
    const deadline = performance.now() + LIMIT_MS;
    let task: Task<Payment[]> = await this.#client.get(id);
    while (task.completed_at === null && performance.now() < deadline) {
      await sleep(POLL_MS);
      const asking = await this.#client.list({ status: "input_required", label: `program=${this.#label}` });
      for (const one of asking.items) await this.#answer(one.id);
      task = await this.#client.get(id);
    }
    this.#shop.judge(task);
    if (task.completed_at === null) await this.#client.cancel(id, { mode: "kill" });
  }

  async #answer(id: string): Promise<void> {
    const [question] = (await this.#client.get(id)).questions ?? [];
    if (question === undefined) return;
    if (question.prompt === APPROVAL) {
      await this.#client.answer(id, question.id, this.#shop.version);
      return;
    }
    const row = (await this.#steps(id)).find((one) => one.status === "asked" && one.question?.prompt === question.prompt);
    // The key of the question starts with that of its effect.
    const [key = ""] = row?.key.split("!") ?? [];
    await this.#client.answer(id, question.id, this.#shop.answer(id, key));
  }

  async #steps(id: string): Promise<wire.StepShown[]> {
    return (await this.#client.request<wire.StepPage>("GET", `/tasks/${id}/steps`)).items;
  }
}
