// Generates an agent loop, the responses of its model and the retries of an operator from a seed.

import { hash } from "node:crypto";

/** The ways in which the loop makes a payment. `tool` uses the adapter of the AI SDK. */
const ROUTES = ["direct", "direct", "tool", "tool", "child", "grandchild"] as const;
/** The options by which the loop tells its payments apart. */
const IDENTITIES = ["match", "match", "key", "order as key and match", "id as key and match"] as const;

export type Route = (typeof ROUTES)[number];
export type Payment = { order: number; amount: number };
export type ToolCall = Payment & { id: string; route: Route };

/** The model's behaviour until the next retry or fork. */
export interface Era {
  rounds: ToolCall[][];
  /** The round at whose end the task fails. */
  failingRound?: number;
  /** The order whose payment is made, but then throws an error. */
  timedOutOrder?: number;
}

export interface Rewind {
  operation: "retry" | "fork";
  hasNewData: boolean;
  /** Whether it starts from a model call. Otherwise it starts from any step. */
  isFromModel: boolean;
  /** Selects one of those steps. */
  choice: number;
}

export interface Program {
  seed: number;
  /** With `none`, the payments have neither a key nor a `match` value. */
  identity: (typeof IDENTITIES)[number] | "none";
  /** Whether each round starts with an approval that has no `match` value. */
  asksFirst: boolean;
  hasVerify: boolean;
  isParallel: boolean;
  /** Whether the model numbers the tool calls of each response from 0, as some providers do. */
  reusesIds: boolean;
  /** Whether the model's step has the task's data in its `match`. */
  matchesData: boolean;
  /** For each round, whether it ends with `ctx.restart`. */
  restarts: boolean[];
  /** The round that has a sleep which is long enough to cause a replay. */
  sleepingRound?: number;
  eras: Era[];
  rewinds: Rewind[];
}

export function generate(seed: number): Program {
  const chance = new Chance(seed);
  const roundCount = 1 + chance.below(5);
  const isAnonymous = seed % 6 === 5;
  const asksFirst = seed % 4 === 1;
  const identity = isAnonymous ? "none" : chance.pick(IDENTITIES);
  // A tool always shows its inputs to the SDK, so its call is never identical to one that has only a key.
  const possibleRoutes = ROUTES.filter((route) => route !== "tool" || identity !== "key");
  const routes: Route[] = isAnonymous ? ["direct"] : possibleRoutes;
  const model = new Model(chance, roundCount, chance.shuffled(routes).slice(0, 1 + chance.below(4)));
  const rewinds = Array.from({ length: chance.pick([1, 1, 2, 3]) }, () => ({
    operation: chance.pick(["retry", "fork"] as const),
    hasNewData: chance.is(isAnonymous || asksFirst ? 0.4 : 0.15),
    isFromModel: chance.is(0.7),
    choice: chance.below(1_000),
  }));
  const restartShare = chance.pick([0, 0.5, 1]);
  const restarts = Array.from({ length: roundCount }, (_, round) => round < roundCount - 1 && chance.is(restartShare));
  return {
    seed,
    identity,
    asksFirst,
    hasVerify: chance.is(0.3),
    // Calls of an effect that overlap need different keys.
    isParallel: identity !== "match" && !isAnonymous && chance.is(0.3),
    reusesIds: chance.is(0.2),
    matchesData: chance.is(0.3),
    restarts,
    sleepingRound: chance.is(0.3) ? chance.below(roundCount) : undefined,
    eras: model.eras(rewinds.length + 1),
    rewinds,
  };
}

class Model {
  readonly #chance: Chance;
  readonly #roundCount: number;
  readonly #routes: Route[];
  #lastNumber = 0;

  constructor(chance: Chance, roundCount: number, routes: Route[]) {
    this.#chance = chance;
    this.#roundCount = roundCount;
    this.#routes = routes;
  }

  eras(count: number): Era[] {
    let rounds = Array.from({ length: this.#roundCount }, () => this.#newCalls(this.#chance.pick([0, 1, 1, 2, 3])));
    rounds[0]?.push(...this.#newCalls(1));
    const eras = [this.#era(rounds, 0.85)];
    while (eras.length < count) {
      rounds = this.#rearranged(rounds);
      eras.push(this.#era(rounds, 0.4));
    }
    return eras;
  }

  #era(rounds: ToolCall[][], failureShare: number): Era {
    const chance = this.#chance;
    if (!chance.is(failureShare)) return { rounds };
    // Prefer an early failure, because it leaves more rounds to which a kept payment can move.
    const failingRound = Math.min(chance.below(this.#roundCount), chance.below(this.#roundCount));
    const calls = rounds[failingRound] ?? [];
    const timesOut = calls.length > 0 && chance.is(0.3);
    return { rounds, failingRound, timedOutOrder: timesOut ? chance.pick(calls).order : undefined };
  }

  #rearranged(before: ToolCall[][]): ToolCall[][] {
    const chance = this.#chance;
    const rounds = before.map(() => this.#newCalls(chance.is(0.3) ? 1 : 0));
    for (const [round, calls] of before.entries()) {
      for (const call of calls) {
        const delay = chance.is(0.5) ? chance.below(this.#roundCount - round) : 0;
        rounds[round + delay]?.push(this.#changed(call));
      }
    }
    return rounds.map((calls) => (chance.is(0.5) ? chance.shuffled(calls) : calls));
  }

  #newCalls(count: number): ToolCall[] {
    return Array.from({ length: count }, () => {
      const order = ++this.#lastNumber;
      return { id: `call-${order}`, route: this.#chance.pick(this.#routes), order, amount: 30 };
    });
  }

  #changed({ id, route, order, amount }: ToolCall): ToolCall {
    const chance = this.#chance;
    return {
      id: chance.is(0.7) ? `call-${++this.#lastNumber}` : id,
      route: chance.is(0.4) ? chance.pick(this.#routes) : route,
      order,
      amount: chance.is(0.1) ? amount - 5 : amount,
    };
  }
}

class Chance {
  readonly #seed: number;
  #draws = 0;

  constructor(seed: number) {
    this.#seed = seed;
  }

  below(limit: number): number {
    return hash("sha256", `retries ${this.#seed} ${this.#draws++}`, "buffer").readUInt32BE() % limit;
  }

  is(share: number): boolean {
    return this.below(1_000) < share * 1_000;
  }

  pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  shuffled<T>(items: readonly T[]): T[] {
    const left = [...items];
    return items.flatMap(() => left.splice(this.below(left.length), 1));
  }
}
