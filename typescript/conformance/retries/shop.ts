// The world outside a generated agent loop: its model, its bank and the person who is asked. It is also the oracle.
//
// The model never repeats a payment that its conversation shows, and `verify` and the person tell the truth. A program is wrong
// in these cases:
//
// * A payment that a preview has listed as kept is made again, with the same name, key and inputs.
// * The task completes, although a payment of its conversation was never made.
// * An approval is used for other data than the task had when it was given.
// * The task fails for a reason that the program does not contain, or does not finish.
// * The task asks for a decision before any retry or fork, and before any payment has timed out.
//
// No program sets an option for safety, and a warning excuses nothing. The SDK may refuse a run only after new data, and only if
// the program has a call that may depend on the old data.

import type { Task, wire } from "../../src/index.ts";
import type { Era, Payment, Program, ToolCall } from "./programs.ts";

export const APPROVAL = "Go on?";
/** Finds a receipt in the result or the error of an effect's record. */
const RECEIPT = /<order [^>]*>/;
const PLANNED_FAILURE = /the response is bad|has timed out/;

/** Outlives the attempts, and is shared by a task, its children and its forks. */
export class Shop {
  readonly program: Program;
  readonly faults: string[] = [];
  readonly story: string[] = [];
  readonly counts = { rewinds: 0, payments: 0, kept: 0, verified: 0, asked: 0 };
  /** How the runs have ended. `asking` counts the runs that needed a person's decision, however they ended. */
  readonly runs = { completed: 0, failedAsPlanned: 0, refused: 0, asking: 0 };
  /** The number in the task's present data. */
  version = 0;
  #askedBeforeRun = 0;
  readonly #paid = new Set<string>();
  readonly #keptReceipts = new Set<string>();
  /** The last payment that needed a decision, by task and key. A question does not show the inputs of `ctx.effect`. */
  readonly #doubted = new Map<string, Payment>();

  constructor(program: Program) {
    this.program = program;
  }

  get #era(): Era {
    return this.program.eras[this.counts.rewinds] as Era;
  }

  // ---- the steps and effects of the task ----

  model(round: number, conversation: Payment[]): ToolCall[] {
    const isNew = (call: ToolCall): boolean => conversation.every(({ order }) => order !== call.order);
    const planned = (this.#era.rounds[round] ?? []).filter(isNew);
    const calls = planned.map((call, at) => (this.program.reusesIds ? { ...call, id: `call-${at}` } : call));
    const shown = calls.map((call) => `${titleOf(call)} (${call.id}, ${call.route})`);
    this.story.push(`round ${round}: the model calls ${shown.join(", ") || "nothing"}`);
    return calls;
  }

  check(round: number): void {
    if (round === this.#era.failingRound) throw new Error("the response is bad");
  }

  /** The person answers an approval with the `version` that the task has at that time. */
  useApproval(approved: number, version: number): void {
    if (approved !== version) this.faults.push(`the approval of the data ${approved} was used for the data ${version}`);
  }

  pay(payment: Payment, key: string): string {
    const receipt = receiptOf(payment, key);
    this.story.push(`${receipt} is paid`);
    if (this.#keptReceipts.has(receipt)) this.faults.push(`the kept payment ${receipt} was made again without a decision`);
    this.#paid.add(titleOf(payment));
    this.counts.payments++;
    if (payment.order === this.#era.timedOutOrder) throw new Error(`${receipt} has timed out`);
    return receipt;
  }

  /** Leaves the decision to the person, unless the program has `verify`. */
  verify(taskId: string, payment: Payment, key: string): string | false | undefined {
    this.#doubted.set(`${taskId} ${key}`, payment);
    if (!this.program.hasVerify) return undefined;
    this.counts.verified++;
    return this.#decide("verify", payment) && receiptOf(payment, key);
  }

  // ---- the people ----

  /** Returns whether the work of the task's effect with this key has already been done. */
  answer(taskId: string, key: string): boolean {
    const payment = this.#doubted.get(`${taskId} ${key}`);
    if (payment === undefined) throw new Error(`the task ${taskId} asks about the key "${key}", but has not called verify`);
    this.counts.asked++;
    return this.#decide("a person", payment);
  }

  #decide(who: string, payment: Payment): boolean {
    const hasDoubt = this.counts.rewinds > 0 || this.#era.timedOutOrder !== undefined;
    if (!hasDoubt) this.faults.push(`${who} had to decide about ${titleOf(payment)}, although nothing was in doubt`);
    const isPaid = this.#paid.has(titleOf(payment));
    this.story.push(`${who} says that ${titleOf(payment)} is ${isPaid ? "paid" : "not paid"}`);
    return isPaid;
  }

  /** Notes a retry or fork. `kept` has the records of the effects that its preview lists as kept. */
  beginEra(title: string, kept: wire.StepShown[]): void {
    const receipts = kept.flatMap(({ result, error }) => RECEIPT.exec(JSON.stringify([result, error?.message])) ?? []);
    for (const receipt of receipts) this.#keptReceipts.add(receipt);
    this.counts.rewinds++;
    this.counts.kept += receipts.length;
    this.story.push(`*** ${title}, which keeps ${receipts.join(", ") || "nothing"}`);
  }

  /** Checks how the task or a fork has ended. Its result is the conversation. */
  judge({ status, result, error }: Task<Payment[]>): void {
    this.story.push(`the task is ${status}${error ? `: ${error.code}: ${error.message}` : ""}`);
    if (this.counts.asked > this.#askedBeforeRun) this.runs.asking++;
    this.#askedBeforeRun = this.counts.asked;
    if (status === "completed") {
      this.runs.completed++;
      const missing = (result ?? []).map(titleOf).filter((title) => !this.#paid.has(title));
      if (missing.length > 0) this.faults.push(`the task has completed without paying ${missing.join(", ")}`);
      return;
    }
    const { asksFirst, identity, matchesData } = this.program;
    const dependsOnData = asksFirst || identity === "none" || matchesData;
    const isRefusedForData = error?.code === "step_changed" && dependsOnData && this.version > 0;
    const isPlanned = status === "failed" && PLANNED_FAILURE.test(error?.message ?? "");
    if (isPlanned) this.runs.failedAsPlanned++;
    else if (isRefusedForData) this.runs.refused++;
    else this.faults.push(`the task is ${status}: ${error?.code}`);
  }

  /** Describes the program, its faults and what has happened. */
  report(): string {
    const { seed, eras: _eras, rewinds: _rewinds, ...options } = this.program;
    const lines = [JSON.stringify(options), ...this.story].map((line) => `    ${line}`);
    return [`program ${seed}: ${this.faults.join("; ")}`, ...lines].join("\n");
  }
}

function titleOf({ order, amount }: Payment): string {
  return `order ${order} for ${amount}`;
}

function receiptOf(payment: Payment, key: string): string {
  return `<${titleOf(payment)}${key && ` with the key ${key}`}>`;
}
