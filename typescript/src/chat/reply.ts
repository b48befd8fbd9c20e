// Turns the events of one task into the chunks of one assistant message. It does no I/O.
//
// The only chunk that removes parts is `reset-step`, which removes everything since the last `start-step`. This module therefore
// sends `start-step` only when the message ends. To remove a part, it resets the whole message and sends the other parts again.

import type { TaskEvent } from "../events.ts";
import { isRecord } from "../json.ts";
import { asPart, type Chunk, chunksOf, isTool, keyOf, type Part } from "./parts.ts";

export type End = Extract<TaskEvent, { type: "end" }>;
type Question = Extract<TaskEvent, { type: "question" }>;

/** The prefix of the names of questions that the chat page shows. Other questions are for operators. */
export const FOR_PAGE = "ui:";
const FAILURES: unknown[] = ["failed", "refused", "budget_exhausted"];

interface Entry {
  step: string;
  part: Part;
  id: string;
}

export class Reply {
  /** Everything that the task has emitted and not discarded, including the earlier versions of updated parts. */
  #entries: Entry[] = [];
  /** For each step, the text part to which the step's next text is appended. */
  readonly #open = new Map<string, Entry>();
  readonly #questions = new Map<number | undefined, Question>();
  readonly #errorText: (end: End) => string;
  #count = 0;
  #hasGap = false;
  #messageId = "";

  constructor(errorText: (end: End) => string) {
    this.#errorText = errorText;
  }

  /**
   * Returns the chunks that begin the message. They include a reset, because a page that reconnects still has the parts from the
   * broken stream.
   */
  start(messageId: string): Chunk[] {
    this.#messageId = messageId.toLowerCase();
    return [{ type: "start", messageId, messageMetadata: { waiting: null } }, { type: "reset-step" }];
  }

  take(event: TaskEvent): Chunk[] {
    switch (event.type) {
      case "text":
        return this.#text(event.step, event.text);
      case "custom":
        if (event.kind === "ui" && isReasoningDelta(event.value)) return this.#text(event.step, event.value.text, "reasoning");
        return this.#add(
          event.step,
          event.kind === "ui" ? asPart(event.value) : { type: `data-${event.kind}`, data: event.value },
        );
      case "discard": {
        const count = this.#entries.length;
        this.#entries = this.#entries.filter(({ step }) => step !== event.step);
        this.#open.delete(event.step);
        return this.#entries.length < count ? this.#again(this.#shown()) : [];
      }
      case "gap":
        this.#hasGap = true;
        return [];
      case "question":
        if (!event.name.startsWith(FOR_PAGE)) return [];
        this.#questions.set(event.key, { ...event, name: event.name.slice(FOR_PAGE.length) });
        this.#open.clear();
        return this.#again(this.#shown());
      case "answered":
        return this.#questions.delete(event.key) ? this.#again(this.#shown()) : [];
      case "waiting":
      case "running":
        return [{ type: "message-metadata", messageMetadata: { waiting: event.type === "waiting" ? event.reason : null } }];
      case "end":
        return this.#end(event);
      default:
        return [];
    }
  }

  #entry(step: string, part: Part): Entry {
    return { step, part, id: String(++this.#count) };
  }

  #text(step: string, text: string, type = "text"): Chunk[] {
    const open = this.#open.get(step);
    if (open?.part.type === type) {
      open.part.text += text;
      return [{ type: `${type}-delta`, id: open.id, delta: text }];
    }
    const ended = this.#close(["", step]);
    const entry = this.#entry(step, { type, text });
    this.#entries.push(entry);
    this.#open.set(step, entry);
    return [...ended, ...this.#chunks(entry)];
  }

  #add(step: string, part: Part): Chunk[] {
    const ended = this.#close([...this.#open.keys()]);
    const entry = this.#entry(step, part);
    this.#entries.push(entry);
    const isAskedAbout = [...this.#questions.values()].some(({ name }) => name === part.toolCallId);
    return isAskedAbout ? this.#again(this.#shown()) : [...ended, ...this.#chunks(entry)];
  }

  #close(steps: string[]): Chunk[] {
    return steps.flatMap((step) => {
      const open = this.#open.get(step);
      this.#open.delete(step);
      return open ? [{ type: `${open.part.type}-end`, id: open.id }] : [];
    });
  }

  #chunks(entry: Entry): Chunk[] {
    const { part, id } = entry;
    const isEnded = (part.type === "text" || part.type === "reasoning") && this.#open.get(entry.step) !== entry;
    return [...chunksOf(part, id), ...(isEnded ? [{ type: `${part.type}-end`, id }] : [])];
  }

  /**
   * Returns the newest version of each part, together with the open questions. A yes-or-no question that names a tool call is
   * shown as that call's approval request. Any other question is its own part.
   */
  #shown(): Entry[] {
    const shown = new Map(this.#entries.map((entry) => [keyOf(entry.part) ?? entry.id, entry]));
    for (const { task_id, question, name, prompt, schema } of this.#questions.values()) {
      const id = `${task_id}:${question}`;
      const carried = carriedPart(schema);
      const call = shown.get(`tool ${name}`) ?? (keyOf(carried) === `tool ${name}` ? this.#entry("", carried) : undefined);
      const isYesOrNo = !isRecord(schema) || schema.type === "boolean";
      if (isYesOrNo && call !== undefined && call.part.state !== "approval-requested") {
        const part = { ...call.part, state: "approval-requested", approval: { id, requestReason: prompt } };
        shown.set(`tool ${name}`, { ...call, part });
      } else shown.set(id, this.#entry("", { type: "data-question", id, data: { prompt, schema } }));
    }
    return [...shown.values()];
  }

  #again(entries: Entry[], withSteps = false): Chunk[] {
    const chunks: Chunk[] = [{ type: "reset-step" }];
    let previous: Part | undefined;
    for (const entry of entries) {
      // Start a new step after tool calls, because the AI SDK treats a message as unfinished if its last step has any.
      if (withSteps && previous && isTool(previous) && !isTool(entry.part)) chunks.push({ type: "start-step" });
      chunks.push(...this.#chunks(entry));
      previous = entry.part;
    }
    return chunks;
  }

  #end(end: End): Chunk[] {
    const { result, status } = end;
    this.#open.clear();
    this.#questions.clear();
    let entries = this.#shown();
    let metadata: Record<string, unknown> = {};
    if (isRecord(result) && Array.isArray(result.parts)) {
      entries = result.parts.map((part) => this.#entry("", asPart(part)));
      if (isRecord(result.metadata)) metadata = result.metadata;
    } else if (typeof result === "string" && (this.#hasGap || !entries.some(({ part }) => part.type === "text"))) {
      entries = [...entries.filter(({ part }) => part.type !== "text"), this.#entry("", { type: "text", text: result })];
    }
    const messageMetadata = { ...metadata, waiting: null, status };
    return [...this.#again(entries, true), { type: "message-metadata", messageMetadata }, this.#lastChunk(end, metadata.ended)];
  }

  #lastChunk(end: End, ended: unknown): Chunk {
    const isFailedReply = FAILURES.includes(ended) && isRecord(end.result) && end.result.id === this.#messageId;
    if (isFailedReply) {
      const error = { code: String(ended), message: "the reply has ended early", retryable: false };
      return { type: "error", errorText: this.#errorText({ ...end, error }) };
    }
    if (end.status === "completed") return { type: "finish" };
    return end.status === "cancelled" ? { type: "abort" } : { type: "error", errorText: this.#errorText(end) };
  }
}

function isReasoningDelta(value: unknown): value is { text: string } {
  return isRecord(value) && value.type === "reasoning-delta" && typeof value.text === "string";
}

/** Returns the tool call that a chat turn puts into the schema of its approval, in case the streamed output is lost. */
function carriedPart(schema: unknown): Part {
  return asPart(isRecord(schema) && Array.isArray(schema.examples) ? schema.examples[0] : undefined);
}
