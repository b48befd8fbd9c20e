// Runs a generated agent loop and its child tasks through the SDK.

import { jsonSchema, tool } from "ai";
import type { Context } from "../../src/agent/index.ts";
import type { durableTools } from "../../src/ai/index.ts";
import type { Payment, ToolCall } from "./programs.ts";
import { APPROVAL, type Shop } from "./shop.ts";

/** A sleep of more than a second suspends the task. */
const SLEEP_MS = 1_100;

/** The data of a loop or, with `call`, of a child that makes one payment. */
export type Data = { seed: number; version?: number; call?: ToolCall };
type Checkpoint = { round: number; made: Payment[] };
type Setup = { taskType: string; durableTools: typeof durableTools };

/** One call of a task function. */
export class Conversation {
  readonly #shop: Shop;
  readonly #ctx: Context;
  readonly #setup: Setup;

  constructor(shop: Shop, ctx: Context, setup: Setup) {
    this.#shop = shop;
    this.#ctx = ctx;
    this.#setup = setup;
  }

  async run({ version, call }: Data): Promise<unknown> {
    if (call !== undefined) return this.#use(call);
    const { restarts } = this.#shop.program;
    let { round, made } = (this.#ctx.checkpoint as Checkpoint | null) ?? { round: 0, made: [] };
    for (; round < restarts.length; round++) {
      made = [...made, ...(await this.#round(round, made, version))];
      if (restarts[round]) return this.#ctx.restart({ round: round + 1, made });
    }
    return made;
  }

  async #round(round: number, made: Payment[], version = 0): Promise<Payment[]> {
    const shop = this.#shop;
    const { asksFirst, matchesData, isParallel, sleepingRound } = shop.program;
    if (asksFirst) shop.useApproval(await this.#ctx.ask<number>(APPROVAL, { schema: { type: "integer" } }), version);
    const match = [round, made, matchesData ? version : null];
    const calls = await this.#ctx.step("model", () => shop.model(round, made), { match });
    if (isParallel) {
      const outcomes = await Promise.allSettled(calls.map((call) => this.#use(call)));
      for (const outcome of outcomes) if (outcome.status === "rejected") throw outcome.reason;
    } else {
      for (const call of calls) await this.#use(call);
    }
    if (round === sleepingRound) await this.#ctx.sleep(SLEEP_MS);
    await this.#ctx.step("check", () => shop.check(round), { match: round });
    return calls.map(({ order, amount }) => ({ order, amount }));
  }

  async #use(call: ToolCall): Promise<unknown> {
    const { identity } = this.#shop.program;
    switch (call.route) {
      case "direct":
        return this.#payDirectly(call);
      case "tool":
        return this.#payWithTool(call);
      case "child":
        return this.#callChild({ ...call, route: identity !== "key" && call.order % 2 ? "tool" : "direct" });
      case "grandchild":
        return this.#callChild({ ...call, route: "child" });
    }
  }

  #callChild(call: ToolCall): Promise<unknown> {
    return this.#ctx.call(this.#setup.taskType, { seed: this.#shop.program.seed, call });
  }

  #payDirectly(call: ToolCall): Promise<unknown> {
    const shop = this.#shop;
    const payment = { order: call.order, amount: call.amount };
    const key = this.#keyOf(call);
    const verify = () => shop.verify(this.#ctx.taskId, payment, key);
    const hasMatch = shop.program.identity !== "key" && shop.program.identity !== "none";
    const options = hasMatch ? { key, verify, match: payment } : { key, verify };
    return this.#ctx.effect("pay", () => shop.pay(payment, key), options);
  }

  async #payWithTool(call: ToolCall): Promise<unknown> {
    const shop = this.#shop;
    const key = this.#keyOf(call);
    const pay = tool({ inputSchema: jsonSchema<Payment>({ type: "object" }), execute: (payment) => shop.pay(payment, key) });
    const effect = { key: () => key, verify: (payment: Payment) => shop.verify(this.#ctx.taskId, payment, key) };
    const tools = this.#setup.durableTools(this.#ctx, { pay }, { effects: { pay: effect } });
    return tools.pay.execute?.({ order: call.order, amount: call.amount }, { toolCallId: call.id, messages: [], context: {} });
  }

  #keyOf({ id, order, amount }: ToolCall): string {
    const keys = {
      none: "",
      match: "",
      key: `${order}/${amount}`,
      "order as key and match": String(order),
      "id as key and match": id,
    };
    return keys[this.#shop.program.identity];
  }
}
