// Decides whether an effect may run. One whose earlier outcome is unknown is never called again without a decision by its `verify`
// function or by a person (invariants.md: effect-needs-decision).

import { type Call, type Execution, scope, titleOf } from "./call.ts";
import { idOf } from "./journal.ts";
import type { Run } from "./run.ts";

export type Verify<T> = (step: {
  signal: AbortSignal;
}) => T | false | null | undefined | PromiseLike<T | false | null | undefined>;

/** Returns the effect's result if it has already happened, "blocked" while a person is asked, and nothing if it may run. */
export async function decide(
  run: Run,
  call: Call,
  verify?: Verify<unknown>,
): Promise<{ value: unknown } | "blocked" | undefined> {
  const { journal, attempt } = run;
  const { entry } = call;
  const row = journal.rows.get(call.id);
  const earlier = run.unknownEffects.get(idOf({ ...entry, key: call.key, n: 0 }));
  const isDiscarded = attempt.assignment.effects_in_doubt?.some(
    ({ name = entry.name, key = entry.key }) => name === entry.name && key === entry.key,
  );
  const hasBegun = row?.status === "begun";
  if (hasBegun ? row.notes?.failure === "known" : earlier === undefined && !isDiscarded) return undefined;

  // Each try has its own question, so that one answer cannot permit two calls.
  const question = { name: entry.name, key: `${entry.key}!${entry.n}.${row?.notes?.tries ?? 0}?`, n: 0 };
  const asked = journal.rows.get(idOf(question));
  if (asked?.status === "completed") return asked.result === true ? { value: true } : undefined;
  if (asked?.status !== "asked") {
    await earlier?.ended;
    const signal = call.controller?.signal ?? attempt.signal;
    const step: Execution = { call, signal, quota: undefined, cost: {}, isOver: false };
    const found = await scope.run({ run, step }, () => verify?.({ signal }));
    step.isOver = true;
    attempt.addCost(step.cost);
    signal.throwIfAborted();
    if (found !== false && found !== undefined && found !== null) return { value: found };
    // Discarded work may have used other arguments, with which `verify` would have found it.
    if (found === false && (hasBegun || !isDiscarded || call.key === "")) return undefined;
    const prompt = `Has ${titleOf(entry)} happened? Its outcome is unknown. If you answer no, it is called again.`;
    const fields = { kind: "question", called_after: entry.called_after, notes: { optional: true } } as const;
    void journal.write({ ...question, ...fields, status: "asked", question: { prompt, schema: { type: "boolean" } } });
  }
  run.block(call, { question, isOver: () => journal.rows.get(idOf(question))?.status === "completed" });
  return "blocked";
}
