// Runs one chat turn: it loads the history, calls the adapter, and appends the turn's record however the reply ends.

import { isDeepStrictEqual } from "node:util";
import type { Context } from "../agent/context.ts";
import { checkCount, hasChangedItems } from "../agent/session.ts";
import { scope } from "../replay/call.ts";
import { describe, refusal } from "../replay/failures.ts";
import type { Row } from "../replay/journal.ts";
import type { Run } from "../replay/run.ts";
import { currentDraft, Draft, type TurnOptions } from "./draft.ts";
import { type Earlier, readEarlier, TURN_ITEMS_MAX } from "./earlier.ts";
import { storeFiles } from "./files.ts";
import { History } from "./history.ts";
import { asMessages, closed, converted, FORGOTTEN, type Format, type NewPart, upToLastCall } from "./memory.ts";
import {
  type ChatData,
  type ChatMessage,
  type Ended,
  isChatData,
  type Memory,
  newRecord,
  newReply,
  type Reduction,
} from "./records.ts";
import { described } from "./reductions.ts";
import { causeOf, isFiltered, isIncompleteCall } from "./refusals.ts";

/** Runs the framework with the history's items and the prompt's items. It returns the result of `newPart`, as items. */
export type Respond = (draft: Draft, history: unknown[], prompt: unknown[]) => Promise<NewPart>;

interface Turn {
  ctx: Context;
  run: Run;
  draft: Draft;
  format: Format;
  history: History;
  prompt: ChatMessage;
  /** The number of outcomes that the task function had received when the turn began. */
  start: number;
  /** The number of parts that the reply had when the framework was last started. */
  shownCount: number;
}

/** The result of the step `chat.end`. With `reduction`, the reply does not end, but is tried again. */
interface Ending {
  ended: Ended;
  streamed: Draft["streamed"];
  reduction?: Reduction;
}

export async function runTurn(
  ctx: Context,
  data: ChatData,
  format: Format,
  respond: Respond,
  options: TurnOptions,
): Promise<ChatMessage> {
  const run = checkedRun(ctx, data);
  const turns = checkCount(options.turns ?? 20);
  const step = checkedStep(options.windowStep ?? 1, turns);
  const read = (): Promise<Earlier> => readEarlier(run, format, turns, step, data.replaces || null);
  // A stopped turn needs the earlier turns too, to store its record in the right place.
  const earlier = await read().catch((error: unknown) => (ctx.signal.aborted ? read() : Promise.reject(error)));
  checkRoom(earlier);
  const draft = new Draft(ctx, options);
  const history = new History(ctx, earlier, data.message, format);
  const turn = { ctx, run, draft, format, history, prompt: data.message, start: run.delivered, shownCount: 0 };

  run.finishesEffects = true;
  run.onUiPart = (part) => draft.sources.take(part);
  const [ended, memory] = await respondUntilAccepted(turn, respond).finally(() => {
    run.finishesEffects = false;
    run.onUiPart = undefined;
  });
  run.hasReplied = true;
  const reply = newReply(ctx.taskId, draft.finalParts(), ended);
  const hasNoReply = ended !== undefined && draft.shownParts().length === 0;
  const unedited = hasNoReply ? earlier.unedited : undefined;
  const [droppedCount, preceding] = unedited ?? earlier.place;
  const accepted = ended === undefined || hasProgressed(turn) ? history.reduction : undefined;
  const own = unedited ? [] : [newRecord(ctx.taskId, [data.message, reply], memory, accepted), ...earlier.kept];
  ctx.session.dropLast(droppedCount);
  ctx.session.append(...preceding, ...own, ...earlier.later);
  return reply;
}

function checkedStep(step: number, turns: number): number {
  if (Number.isInteger(step) && step >= 1 && step <= Math.max(turns, 1)) return step;
  throw refusal("invalid_option", `windowStep must be a whole number from 1 to turns, which is ${turns}, got ${step}`);
}

/** Refuses an edit before its first request if the turn could not append all the items that must stay. */
function checkRoom({ place: [, preceding], kept, later }: Earlier): void {
  const movedCount = preceding.length + kept.length + later.length;
  if (movedCount < TURN_ITEMS_MAX) return;
  const reason = `the edit must move ${movedCount} items that are not turns, but the limit is ${TURN_ITEMS_MAX - 1}`;
  throw refusal("session_too_large", `${reason}. Send a new message instead`);
}

function checkedRun(ctx: Context, data: unknown): Run {
  const { run, step } = scope.getStore() ?? {};
  const advice = "Submit the task with submitChat, and pass its data to chatTurn";
  if (run === undefined || step !== undefined)
    throw refusal("not_durable", "call chatTurn in the task function, outside any step");
  if (ctx.session.id === undefined) throw refusal("no_session", `the task is not a turn of a session. ${advice}`);
  if (!isChatData(data)) throw refusal("invalid_data", `chatTurn needs a user's message. ${advice}`);
  if (hasChangedItems(run)) {
    const reason = "the task has changed the session's items before chatTurn";
    throw refusal("invalid_option", `${reason}. Call chatTurn once, and make other changes after it`);
  }
  return run;
}

/** Returns why the reply has ended early, and the record's memory. */
async function respondUntilAccepted(turn: Turn, respond: Respond): Promise<[Ended | undefined, Memory | undefined]> {
  const { ctx, draft } = turn;
  for (;;) {
    try {
      ctx.signal.throwIfAborted();
      return [undefined, await currentDraft.run(draft, () => respondAndRemember(turn, respond))];
    } catch (thrown) {
      const error = draft.hidden?.error ?? thrown;
      const ending = await recordEnding(turn, error);
      if (ending.reduction === undefined) return [ending.ended, await endEarly(turn, ending, error)];
      await reduce(turn, ending.reduction, error);
    }
  }
}

async function respondAndRemember(turn: Turn, respond: Respond): Promise<Memory> {
  const { draft, history } = turn;
  if (history.reduction === undefined) await history.load();
  const added = await respond(draft, history.items(), await history.prompt());
  await draft.sources.save("end");
  return memoryOf(turn, history.withOwnWork(added));
}

async function memoryOf({ ctx, format }: Turn, [items, restarts]: NewPart): Promise<Memory> {
  return { format: format.name, items: await storeFiles(ctx, items), ...(restarts && { restarts }) };
}

function hasProgressed({ draft, shownCount }: Turn): boolean {
  return draft.shownParts().length > shownCount;
}

/** Returns what the framework's latest run has added to the history, if it has made a request. */
async function progressOf({ ctx, draft, format }: Turn): Promise<NewPart | undefined> {
  if (draft.sent === undefined) return undefined;
  const [items, isSummary] = await draft.sent();
  return [[...items, ...converted(newReply(ctx.taskId, closed(draft.unsentParts())), format)], isSummary];
}

/** Records the reason and the unfinished text, or the reduction to try next, so that a replay gives the same reply. */
async function recordEnding(turn: Turn, error: unknown): Promise<Ending> {
  const found = { ended: reasonOf(turn, error), streamed: turn.draft.streamed };
  // A stopped turn is never replayed, and a step would wait for an effect that has outlasted the stop.
  if (found.ended === "stopped") return found;
  const reduction = reductionAfter(turn, error);
  // A stop at this moment must not cost the turn its record.
  return turn.ctx.step("chat.end", () => ({ ...found, ...(reduction && { reduction }) }), { match: null }).catch(() => found);
}

function reductionAfter(turn: Turn, error: unknown): Reduction | undefined {
  const { draft, history } = turn;
  const cause = causeOf(error);
  if (cause === undefined || !draft.awaitsResponse || draft.streamed.length > 0) return undefined;
  // The program's own code runs again with the reduced history, so it must not have done anything that cannot be repeated.
  if (hasActedOutsideTools(turn) || hasChangedItems(turn.run)) return undefined;
  return history.nextReduction(cause, hasProgressed(turn));
}

function hasActedOutsideTools({ run, draft, start }: Turn): boolean {
  const calls = [...draft.calls.values()];
  const isOfTool = ({ name, key }: Row): boolean => calls.some(({ id, tool }) => name === tool || key?.includes(id));
  const actions = [...run.journal.rows.values()].filter(({ kind }) => ["effect", "child", "question"].includes(String(kind)));
  return actions.some((row) => (row.called_after ?? 0) >= start && !isOfTool(row));
}

async function reduce(turn: Turn, reduction: Reduction, error: unknown): Promise<void> {
  const { run, draft, history } = turn;
  history.reduce(reduction, hasProgressed(turn) ? await progressOf(turn) : undefined);
  turn.shownCount = draft.shownParts().length;
  draft.sent = undefined;
  draft.hidden = undefined;
  const reason = describe(error).message.slice(0, 500).toWellFormed();
  const message = `the provider has refused the history, so it is sent again ${described(reduction, history.turnCount)}: ${reason}`;
  run.warningsAtEnd.set(message, { code: "history_reduced", message });
}

/** Returns the record's memory. */
async function endEarly(turn: Turn, { ended, streamed }: Ending, error: unknown): Promise<Memory | undefined> {
  if (ended !== "stopped") reportFailure(turn, error);
  for (const [kind, text] of streamed) turn.draft.addText(kind, text);
  const progress = ended === "stopped" ? await progressOf(turn) : undefined;
  const [items, isSummary] = progress === undefined ? [[], false] : turn.history.withOwnWork(progress);
  return isSummary ? memoryOf(turn, [items, true]) : partialMemory(turn, ended);
}

function reportFailure({ ctx, run }: Turn, error: unknown): void {
  const { name, message, traceback = message } = describe(error);
  ctx.log(traceback, "error");
  if (!ctx.isReplaying) console.error(`taskquorum: the reply ${ctx.taskId} has ended early: ${traceback}`);
  run.warningsAtEnd.set("reply", {
    code: "reply_failed",
    message: `the reply has ended early: ${name}: ${message.slice(0, 500).toWellFormed()}`,
  });
}

function reasonOf({ ctx, draft, history }: Turn, error: unknown): Ended {
  if (ctx.signal.aborted) return "stopped";
  const { code, retryable } = describe(error);
  if (code === "budget_exhausted") return "budget_exhausted";
  if (isFiltered(error)) return "refused";
  if (draft.shownParts().length + draft.streamed.length > 0) return "failed";
  if (code === "model_error") return retryable || isIncompleteCall(error) ? "failed" : "refused";
  // A guardrail or an unsupported file fails the turn without a request. Remembering that prompt would fail later turns too.
  return history.hasUncheckedFiles || draft.sent === undefined ? "refused" : "failed";
}

/** Returns nothing if the model remembers exactly what the page shows. */
function partialMemory({ ctx, draft, prompt }: Turn, ended: Ended): Memory | undefined {
  const remembered = draft.rememberedParts();
  const parts = closed(ended === "refused" ? upToLastCall(remembered) : remembered);
  if (parts.length === 0 && (ended === "refused" || ended === "budget_exhausted")) return FORGOTTEN;
  if (isDeepStrictEqual(parts, draft.shownParts())) return undefined;
  return asMessages([prompt, newReply(ctx.taskId, parts, ended)]);
}
