// Decides whether an effect may run. One whose earlier outcome is unknown is never called again without a decision by its `verify`
// function or by a person (invariants.md: effect-needs-decision).

import { sleep } from "../link.ts";
import { type Call, doubtsOf, type Execution, scope, titleOf } from "./call.ts";
import { cut } from "./error-parts.ts";
import { refusal, StepError } from "./failures.ts";
import { idOf, type Row } from "./journal.ts";
import { type KeptEffect, listedDoubts } from "./kept.ts";
import type { Run } from "./run.ts";

export type Verify<T> = (step: {
  signal: AbortSignal;
}) => T | false | null | undefined | PromiseLike<T | false | null | undefined>;

const [ABANDONED_POLL_MS, ABANDONED_POLLS_MAX] = [20, 1_500];
/** A question shows the inputs of two calls, and must fit into 4 KiB. */
const SHOWN_CHARACTERS_MAX = 450;

/** The effects whose functions are running in this process, including those of lost attempts. */
const running = new Set<{ taskId: string; signal: AbortSignal }>();

/** Marks an effect as running, and returns a function that removes the mark. `signal` aborts if the effect is abandoned. */
export function noteRunning({ attempt }: Run, signal: AbortSignal): () => void {
  const effect = { taskId: attempt.held.task_id, signal };
  running.add(effect);
  return () => running.delete(effect);
}

function hasAbandoned({ attempt }: Run): boolean {
  return running.size > 0 && [...running].some(({ taskId, signal }) => taskId === attempt.held.task_id && signal.aborted);
}

/** Waits up to 30 seconds for the task's aborted effects to end, so that nothing checks or undoes one that is still happening. */
export async function outlastAbandoned(run: Run, signal: AbortSignal): Promise<void> {
  for (let polls = 0; polls < ABANDONED_POLLS_MAX && hasAbandoned(run); polls++) await sleep(ABANDONED_POLL_MS, signal);
}

/** Returns the effect's result if it has already happened, "blocked" while a person is asked, and nothing if it may run. */
export async function decide(
  run: Run,
  call: Call,
  verify?: Verify<unknown>,
): Promise<{ value: unknown } | "blocked" | undefined> {
  const { journal, attempt } = run;
  const { entry } = call;
  const row = journal.rows.get(call.id);
  const listed = listedDoubts(attempt.assignment.effects_in_doubt ?? [], call);
  const hasBegun = row?.status === "begun";
  const kept = hasBegun ? undefined : run.keptEffects.repeatedBy(call);
  // Either decision about an identical call settles the kept effect, once that call has completed.
  if (kept?.isExact) entry.notes.settles = kept.identical?.id;
  // Put the try's number into the question's key, so that a person's permission to run the effect again is used only once.
  const question = { name: entry.name, key: `${entry.key}!${entry.n}.${row?.notes?.tries ?? 0}?`, n: 0 };
  const asked = journal.rows.get(idOf(question));
  const doubt = doubtsOf(call).findLast((one) => run.unknownEffects.has(one));
  const mayRepeat = doubt !== undefined || listed.length > 0 || kept !== undefined || asked !== undefined;
  if (hasBegun ? row.notes?.failure === "known" : !mayRepeat) return undefined;

  const recovered = (value: unknown): { value: unknown } => {
    entry.notes.repeats = kept?.shown.id;
    entry.notes.settles = kept?.identical?.id;
    return { value };
  };
  if (asked?.error) throw new StepError(asked.error);
  if (asked?.status === "completed") return isSkipped(asked) ? recovered(true) : undefined;
  if (asked?.status !== "asked") {
    const signal = call.controller?.signal ?? attempt.signal;
    const step: Execution = { call, signal, quota: undefined, cost: {}, isOver: false };
    let found: unknown;
    try {
      found = await scope.run({ run, step }, () => verify?.({ signal }));
    } finally {
      step.isOver = true;
      attempt.addCost(step.cost);
    }
    signal.throwIfAborted();
    if (found !== false && found !== undefined && found !== null) return recovered(found);
    // If `verify` returned `false`, the effect may run. Ask a person instead if an aborted effect of this task is still running,
    // or if the earlier call may have used other arguments than those that `verify` has checked.
    const listedMayDiffer = !hasBegun && call.key !== "" && listed.some(({ isExact }) => !isExact);
    const mayDiffer = listedMayDiffer || kept?.mayDiffer;
    if (found === false && !hasAbandoned(run) && !mayDiffer) return undefined;
    const earlier = hasBegun || doubt === undefined ? undefined : run.unknownEffects.get(doubt);
    const { skipsOnText, ...asking } = questionAbout(call, earlier, kept?.shown);
    const fields = {
      kind: "question",
      called_after: entry.called_after,
      notes: { optional: true, matched: true, skips_on_text: skipsOnText },
    } as const;
    void journal.write({ ...question, ...fields, status: "asked", question: asking });
  }
  run.block(call, { question, isOver: () => journal.rows.get(idOf(question))?.order !== undefined });
  return "blocked";
}

function isSkipped({ result, notes }: Row): boolean {
  if (!notes?.skips_on_text) return result === true;
  if (typeof result === "boolean") return false;
  // A question's schema cannot list booleans together with a text, so the cluster accepts any text.
  if (String(result).trim().toLowerCase() === "skip") return true;
  throw refusal("invalid_answer", `the answer must be true, false or "skip". Retry the task from that question`);
}

/** Words the question. With `skipsOnText`, it is not `true` that keeps the call from being made, but "skip". */
function questionAbout(call: Call, earlier?: Call, kept?: KeptEffect): { prompt: string; schema: object; skipsOnText?: boolean } {
  const schema = { type: "boolean" };
  if (kept !== undefined) {
    const question = `Has that call done the work of ${described(call)}? If you answer no, the new call is made.`;
    const title = kept.row ? titleOf(kept.row) : `an earlier call of the effect ${JSON.stringify(call.entry.name)}`;
    return { prompt: `This work has started again, and has kept ${title}. ${question}`, schema };
  }
  if (earlier?.hints.inputs === undefined) {
    return { prompt: `Has ${described(call)} happened? Its outcome is unknown. If you answer no, it is called again.`, schema };
  }
  const question = `Has ${described(earlier)} happened? Its outcome is unknown. The next call is ${described(call)}.`;
  const isRetry = call.key !== "" || earlier.hints.inputs.digest === call.hints.inputs?.digest;
  if (isRetry) return { prompt: `${question} It is made only if you answer no.`, schema };
  const advice =
    'It has other inputs, so it is made after both true and false. Answer "skip" if it would repeat the earlier call.';
  return { prompt: `${question} ${advice}`, schema: { type: ["boolean", "string"] }, skipsOnText: true };
}

function described({ entry, hints }: Call): string {
  return hints.inputs ? `${titleOf(entry)} with ${cut(hints.inputs.shown, SHOWN_CHARACTERS_MAX)}` : titleOf(entry);
}
