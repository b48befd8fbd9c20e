// Runs one chat turn: it loads the history, calls the adapter, and appends the turn's record however the reply ends.

import { isDeepStrictEqual } from "node:util";
import type { Context } from "../agent/context.ts";
import { checkCount, hasChangedItems } from "../agent/session.ts";
import { scope } from "../replay/call.ts";
import { describe, refusal } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import { currentDraft, Draft, type TurnOptions } from "./draft.ts";
import { type Earlier, readEarlier } from "./earlier.ts";
import { loadFiles, storeFiles } from "./files.ts";
import { asMessages, converted, FORGOTTEN, type Format, type Remembered, rememberedOf } from "./memory.ts";
import { type ChatData, type ChatMessage, type Ended, isChatData, type Memory, newRecord, newReply } from "./records.ts";

/** Runs the framework with the history's items and the prompt's items. It returns the result of `newPart`, as items. */
export type Respond = (draft: Draft, history: unknown[], prompt: unknown[]) => Promise<[unknown[], boolean]>;

interface Turn {
  ctx: Context;
  run: Run;
  draft: Draft;
  history: Remembered[];
  prompt: ChatMessage;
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
  const read = (): Promise<Earlier> => readEarlier(run, format, turns, data.replaces || null);
  // A stopped turn needs the earlier turns too, to store its record in the right place.
  const earlier = await read().catch((error: unknown) => (ctx.signal.aborted ? read() : Promise.reject(error)));
  const draft = new Draft(ctx, options);
  const turn = { ctx, run, draft, history: rememberedOf(earlier.window, format), prompt: data.message };

  let ended: Ended | undefined;
  let memory: Memory | undefined;
  run.finishesEffects = true;
  try {
    ctx.signal.throwIfAborted();
    memory = await currentDraft.run(draft, () => respondAndRemember(turn, format, respond));
  } catch (error) {
    ended = await endEarly(turn, draft.hidden?.error ?? error);
    if (ended === "stopped") memory = await summaryAndRest(turn, format);
    memory ??= partialMemory(turn, ended);
  } finally {
    run.finishesEffects = false;
  }
  const reply = newReply(ctx.taskId, draft.shownParts(), ended);
  const hasNoReply = ended !== undefined && reply.parts.length === 0;
  const unedited = hasNoReply ? earlier.unedited : undefined;
  const [droppedCount, preceding] = unedited ?? earlier.place;
  const own = unedited ? [] : [newRecord(ctx.taskId, [data.message, reply], memory)];
  ctx.session.dropLast(droppedCount);
  ctx.session.append(...preceding, ...own, ...earlier.later);
  return reply;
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

async function respondAndRemember({ ctx, draft, history, prompt }: Turn, format: Format, respond: Respond): Promise<Memory> {
  const loaded = await loadFiles(ctx, history);
  const given = loaded.flatMap((entry) => ("message" in entry ? converted(entry.message, format) : [entry.item]));
  const [items, restarts] = await respond(draft, given, converted(await loadFiles(ctx, prompt), format));
  return { format: format.name, items: await storeFiles(ctx, items), ...(restarts && { restarts }) };
}

/** Returns the memory of a stopped turn whose latest request had a summary. */
async function summaryAndRest({ ctx, draft }: Turn, format: Format): Promise<Memory | undefined> {
  const [items, isSummary] = (await draft.sent?.()) ?? [[], false];
  if (!isSummary) return undefined;
  const rest = converted(newReply(ctx.taskId, draft.unsentParts()), format);
  return { format: format.name, items: await storeFiles(ctx, [...items, ...rest]), restarts: true };
}

async function endEarly(turn: Turn, error: unknown): Promise<Ended> {
  const { ctx, run, draft } = turn;
  const found = { ended: reasonOf(turn, error), streamed: draft.streamed };
  let ending = found;
  // A stopped turn is never replayed, and a step would wait for an effect that has outlasted the stop.
  if (found.ended !== "stopped") {
    const { name, message, traceback = message } = describe(error);
    ctx.log(traceback, "error");
    if (!ctx.isReplaying) console.error(`taskquorum: the reply ${ctx.taskId} has ended early: ${traceback}`);
    run.warningsAtEnd.set("reply", {
      code: "reply_failed",
      message: `the reply has ended early: ${name}: ${message.slice(0, 500).toWellFormed()}`,
    });
    // Record the unfinished text for a replay. A stop at this moment must not cost the turn its record.
    ending = await ctx.step("chat.end", () => found, { match: null }).catch(() => found);
  }
  for (const [kind, text] of ending.streamed) draft.addText(kind, text);
  return ending.ended;
}

function reasonOf({ ctx, draft, history, prompt }: Turn, error: unknown): Ended {
  if (ctx.signal.aborted) return "stopped";
  const { code, retryable } = describe(error);
  if (code === "budget_exhausted") return "budget_exhausted";
  if (draft.shownParts().length + draft.streamed.length > 0) return "failed";
  if (code === "model_error") return retryable ? "failed" : "refused";
  // A guardrail or an unsupported file fails the turn without a request. Remembering that prompt would fail later turns too.
  const messages = history.flatMap((entry) => ("message" in entry ? [entry.message] : []));
  const hasFiles = [prompt, ...messages].some(({ parts }) => parts.some(({ type }) => type === "file"));
  return hasFiles || draft.sent === undefined ? "refused" : "failed";
}

/** Returns nothing if the model remembers exactly what the page shows. */
function partialMemory({ ctx, draft, prompt }: Turn, ended: Ended): Memory | undefined {
  const parts = draft.rememberedParts();
  if (parts.length === 0 && (ended === "refused" || ended === "budget_exhausted")) return FORGOTTEN;
  if (isDeepStrictEqual(parts, draft.shownParts())) return undefined;
  return asMessages([prompt, newReply(ctx.taskId, parts, ended)]);
}
