// The TypeScript SDK's interpreter for generated programs. It notes everything that happens in a ledger.

import { hash, randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import type { Context, TaskFailed } from "../src/agent/index.ts";
import type { Leaf, Node, Program } from "./generate.ts";
import type { Line } from "./oracle.ts";

export interface Ledger {
  note(line: object): unknown;
  linesOf(task: string): Line[];
}

async function work({ note }: Ledger, task: string, input: string, { op, ms, fails }: Leaf, signal?: AbortSignal) {
  const [token, isFailing] = [
    `${input}|${randomUUID().slice(0, 6)}`,
    fails === "always" || (fails === "flaky" && Math.random() < 0.5),
  ];
  note({ type: "work", op, task, input, token, is_failing: isFailing });
  await delay(ms * 2 * Math.random(), null, { signal });
  if (isFailing) throw new Error(token);
  return token;
}

function findEffect({ linesOf }: Ledger, task: string, input: string): string | false {
  return linesOf(task).find((line) => line.type === "work" && line.input === input)?.token ?? false;
}

async function program(ledger: Ledger, ctx: Context, { body, signals }: Program) {
  const { note } = ledger;
  const [task, run, branches, started] = [ctx.taskId, randomUUID(), [] as Promise<unknown>[], new Set<string>()];
  // `state` summarizes the outcomes so far, and is part of every call's input. If a replay delivers outcomes in the wrong order,
  // the inputs change, and the test notices.
  let [state, received] = ["", 0];

  async function leaf(node: Leaf, path: string, signal?: AbortSignal) {
    const { op, name } = node;
    const input = `${path}/${node.site}@${state}`;
    const see = (value: unknown) => {
      note({ type: "see", task, run, op, input, value });
      state = hash("sha256", state + input + value).slice(0, 8);
    };
    note({ type: "call", task, run, input });
    try {
      // Test the SDK's default matching by passing a key only where it is required: when two steps with one name start together.
      const key = started.has(name + state) ? input : undefined;
      if (op === "step") started.add(name + state);
      if (op === "step") see(await ctx.step(name, (step) => work(ledger, task, input, node, step.signal), { signal, key }));
      if (op === "effect")
        see(
          await ctx.effect(name, () => work(ledger, task, input, node), {
            key: input,
            verify: () => findEffect(ledger, task, input),
          }),
        );
      if (op === "sleep") see((await ctx.sleep(node.ms, { signal })) ?? "");
      if (op === "child") see(await ctx.call("child", { task, input, node }, { signal }));
      if (op === "ask") see(await ctx.ask(input, { schema: {}, signal }));
      if (op === "signal") see(await ctx.waitForSignal("s", { signal }));
      if (op === "signal") received++;
    } catch (error) {
      if (!signal?.aborted && (error as Error).message.includes("|")) see((error as Error).message);
      throw error;
    }
  }

  function spawn<T>(branch: Promise<T>) {
    branches.push(branch.catch(() => {}));
    return branch;
  }

  async function evaluate(node: Node, path: string): Promise<unknown> {
    const each = () => ("items" in node ? node.items.map((item) => spawn(evaluate(item, path))) : []);
    switch (node.op) {
      case "seq":
        for (const item of node.items) await evaluate(item, path);
        return;
      case "all":
        return Promise.all(each());
      case "race":
        return Promise.race(each());
      case "any":
        return Promise.any(each()).catch(() => {});
      case "settled":
        return Promise.allSettled(each());
      case "if":
        return evaluate(node.items[Number.parseInt(state || "0", 16) % 2] as Node, path);
      case "io":
        return delay(node.ms * 2 * Math.random());
      case "local":
        return ctx.local(() => delay(node.ms * 2 * Math.random()));
      case "ticks":
        for (let tick = 0; tick < 5 * node.ms; tick++) await null;
        return;
      case "loop":
        for (let round = 0; round < node.times; round++) await evaluate(node.body, `${path}.${round}`);
        return;
      case "limit": {
        const queue = [...node.items];
        const worker = async () => {
          for (let item = queue.shift(); item; item = queue.shift()) await evaluate(item, path);
        };
        return Promise.all([spawn(worker()), spawn(worker())]);
      }
      case "try":
        try {
          return await evaluate(node.body, path);
        } catch {
          return await evaluate(node.handler, path);
        } finally {
          if (node.final) await evaluate(node.final, path);
        }
      case "timeout": {
        const controller = new AbortController();
        const timer: Leaf = { op: "sleep", site: node.site, ms: node.ms, name: "", fails: "" };
        return Promise.race([node.body, timer].map((one) => leaf(one, path, controller.signal))).finally(() =>
          controller.abort(),
        );
      }
      default:
        return leaf(node, path);
    }
  }

  await evaluate(body, "");
  if (signals > 0) {
    for (const branch of branches) await branch;
    const rest: Leaf = { op: "signal", site: "rest", ms: 0, name: "", fails: "" };
    for (let round = 0; received < signals; round++) await leaf(rest, `.${round}`);
  }
  note({ type: "return", task, run, result: state });
  return state;
}

/** Returns the task functions. `Failure` comes from the copy of the SDK that is being tested. */
export function interpreter(ledger: Ledger, Failure: typeof TaskFailed) {
  const fail = (error: Error) => Promise.reject(new Failure("failed", error.message, { retryable: false }));
  return {
    program: (ctx: Context, data: Program) => program(ledger, ctx, data),
    child: (_: Context, { task, input, node }: { task: string; input: string; node: Leaf }) =>
      work(ledger, task, input, node).catch(fail),
  };
}
