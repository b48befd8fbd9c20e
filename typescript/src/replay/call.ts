// One durable call, and the scope that tells which run and which step the current code belongs to.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { hash } from "node:crypto";
import { shared } from "../copies.ts";
import { NotJsonError } from "../errors.ts";
import { encode } from "../json.ts";
import { refusal } from "./failures.ts";
import type { Entry, Identity, Row } from "./journal.ts";
import type { Run } from "./run.ts";

/** Whole amounts by unit, such as `{ tokens: 500 }`. The unit `money` counts millionths of the cluster's currency. */
export type Amounts = Record<string, number>;

export interface CallOptions {
  /** Distinguishes calls that have the same name, like the key of a list item in React. */
  key?: string | number;
  /** A value that the call depends on. If it differs in a replay, the task fails with `step_changed`. */
  match?: unknown;
  /**
   * A signal that cancels the call. It must come from `ctx.timeout`, or be aborted by the task function itself, so that a replay
   * cancels the call at the same point.
   */
  signal?: AbortSignal;
}

/** The key of the options that only the SDK's adapters pass. */
export const HINTS: unique symbol = Symbol.for("taskquorum.hints");

export interface Hints {
  /** A value that identifies the call even if its `key` or `match` differs in a replay. */
  gist?: unknown;
  /** True if calls with the same name and key always start in the same order, so that they need no keys of their own. */
  isOrdered?: boolean;
  /**
   * True if the call ignores an abort that a replay could not repeat. That is one from a native timer, or one for a record whose
   * SDK has ignored the signal.
   */
  hasOptionalSignal?: boolean;
  /** True if a question has a `match` value, so that its answer outlasts a rollback or new data. */
  isMatched?: boolean;
  /** The name under which people see a question, if that is not the name of its record. */
  shownName?: string;
  /** An effect's inputs, as a question shows them and as they are compared with those of an earlier call. */
  inputs?: { shown: string; digest: string };
  /** Returns whether the error that has failed the attempt shows that the step's result is useless. A retry then runs it again. */
  isRejectedBy?(error: unknown): boolean;
  /** Returns the value of a call whose row is a map, once all its children have ended. */
  readMap?(row: Row): Promise<unknown>;
}

export type HintedOptions = CallOptions & { [HINTS]?: Hints };

export interface Call {
  hints: Hints;
  /** True if an earlier attempt has rejected this call's result. A new result does not give the task further attempts. */
  isSecondTry: boolean;
  id: string;
  /** The `key` option that the task function passed for this call. */
  key: string;
  entry: Entry;
  start(call: Call): void;
  resolve(value: unknown): void;
  reject(error: unknown): void;
  /** The call's value, once it has been read from outside the journal. */
  loaded?: { value: unknown };
  /** Removes the listener of the call's signal. */
  forget?(): void;
  /** Aborts the function of a step. */
  controller?: AbortController;
  /** Returns the cost reported so far that must be charged if the running step is aborted. */
  takeCost?(): Amounts | undefined;
  /** The model streams within the call that cost less than their estimates if it is aborted now. */
  openStreams?: Set<OpenStream>;
  /** What the call waits for before it starts again: a person's decision, or room in the budget. */
  blocked?: { isOver(): boolean; question?: Identity; needs?: Amounts };
  /** `rounds` counts the call's reservations of budget or quota, and `tries` counts the executions of its function. */
  rounds?: number;
  tries?: number;
}

export interface OpenStream {
  step: Execution;
  cost(): Amounts;
}

/** One execution of a step's function. */
export interface Execution {
  call: Call;
  signal: AbortSignal;
  quota: string | undefined;
  cost: Amounts;
  isOver: boolean;
  /** The number of its reservation, if it has one. */
  round?: number;
  /** The estimate that was charged when the step ended. If the step reports a cost later, only the part above this is charged. */
  prepaid?: Amounts;
  hasEmitted?: boolean;
  /** The notes for a cost that is charged without a record. They name the model. */
  costNotes?: { model: string };
  /** An error that a library has swallowed. The step fails with it, even if its function returns. */
  hidden?: { error: unknown };
}

export const scope = shared("scope", () => new AsyncLocalStorage<{ run: Run; step?: Execution }>());

/** Returns a function that runs `work` with the caller's other `AsyncLocalStorage` stores, whenever the engine calls it. */
export function inCallersContext<Argument, Result>(work: (argument: Argument) => Result): (argument: Argument) => Result {
  const caller = new AsyncResource("taskquorum");
  return (argument) => {
    const own = scope.getStore();
    return caller.runInAsyncScope(() => (own === undefined ? work(argument) : scope.run(own, work, argument)));
  };
}

/**
 * Fails the current step with `error`, or the whole run if called outside a step. Use it where a library would swallow the error
 * if it were only thrown.
 */
export function expose(error: unknown): void {
  const { run, step } = scope.getStore() ?? {};
  if (step === undefined) run?.throw(error);
  else step.hidden ??= { error };
}

/** Returns a short value that is the same for all calls of an effect with one name and key. */
export function groupOf({ entry, key }: Call): string {
  return hash("sha256", JSON.stringify([entry.name, key]), "base64url").slice(0, 12);
}

/** Returns the values under which an unknown outcome is remembered: one for the next call, and one for a call with its inputs. */
export function doubtsOf(call: Call): string[] {
  const group = groupOf(call);
  return call.hints.inputs ? [group, fingerprint([group, call.hints.inputs.digest], "an effect").slice(0, 12)] : [group];
}

/** Returns a short value that is the same for effects with the same key and inputs. `inputs` is a fingerprint. */
export function digestOfCall(key: string, inputs: string | undefined): string {
  return hash("sha256", JSON.stringify([key, inputs]), "base64url").slice(0, 12);
}

export function titleOf({ kind, name, key, n }: Identity & { kind?: string }): string {
  const own = key.replace(/\?$/, "");
  return `the ${kind} ${JSON.stringify(name)}${own && ` with the key ${JSON.stringify(own)}`}${n ? ` (call ${n + 1})` : ""}`;
}

export function fingerprint(value: unknown, title: string): string {
  const json = orRefusal(() =>
    encode(value ?? null, `match of ${title}`, { blobField: "$blob", repairs: true, sortsKeys: true }),
  );
  return hash("sha256", json, "base64url").slice(0, 22);
}

/** Calls `convert`, and makes an error about invalid JSON non-retryable, because every attempt would get the same error. */
export function orRefusal<T>(convert: () => T): T {
  try {
    return convert();
  } catch (error) {
    throw asRefusal(error);
  }
}

export function asRefusal(error: unknown): unknown {
  return error instanceof NotJsonError ? refusal("not_json", error.message) : error;
}

export function addTo(sums: Amounts, amounts: Amounts = {}): Amounts {
  for (const [unit, amount] of Object.entries(amounts)) {
    if (!(amount >= 0 && amount <= Number.MAX_SAFE_INTEGER) || typeof amount !== "number") {
      throw refusal("invalid_cost", `the amount of ${unit} must be a non-negative number, got ${String(amount)}`);
    }
    if (!Number.isInteger(amount)) {
      throw refusal("invalid_cost", `the amount of ${unit} must be whole, got ${amount}. Money is counted in millionths`);
    }
    sums[unit] = (sums[unit] ?? 0) + amount;
  }
  return sums;
}
