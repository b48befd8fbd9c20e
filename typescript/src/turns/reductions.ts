// Reduces a history that a provider has refused, and chooses the next reduction to try. It does no I/O.

import type { Part } from "../chat/parts.ts";
import { callOf, closed, converted, type Format, jsonOf, newestTurns, REPLY_ENDS } from "./memory.ts";
import { newReply, type Reduction, type Style } from "./records.ts";

/** What the model remembers of one earlier turn, as the framework's items. */
export interface PastTurn {
  items: unknown[];
  isSummary: boolean;
}

const STYLES = { plain: "without reasoning and the provider's ids", text: "with notes in place of its tool calls" };

/** Returns the items to send. */
export function reduced(turns: PastTurn[], { style, turns: count }: Reduction, format: Format): unknown[] {
  const kept = count === undefined ? turns : newestTurns(turns, count, turns[0]?.isSummary === true);
  const items = kept.flatMap((turn) => restyled(turn.items, style, format));
  return count === undefined ? items : withoutSignedThinking(items, format);
}

/** Anthropic signs each thinking block together with all that precedes it, so a shorter history makes the block invalid. */
export function withoutSignedThinking(items: unknown[], format: Format): unknown[] {
  return items.map((item) => format.withoutSignedThinking(item)).filter((item) => item !== undefined);
}

/** Does for a framework's items what `closed` does for parts. */
export function endedWithText(items: unknown[], format: Format): unknown[] {
  const endsWithResult = items.slice(-1).some((item) => format.piecesOf(item).some((piece) => "result" in piece));
  return endsWithResult ? [...items, ...format.ofResponse([REPLY_ENDS], [])] : items;
}

/** Yields the reductions that go beyond the current one, the mildest first. */
export function* furtherReductions(current: Reduction, turnCount: number, isTooLong: boolean): Iterable<Reduction> {
  if (!isTooLong && current.style === undefined) yield { ...current, style: "plain" };
  const styled: Reduction = isTooLong ? current : { ...current, style: "text" };
  if (styled.style !== current.style) yield styled;
  const counts = new Set([Math.floor(turnCount / 2), Math.floor(turnCount / 4), Math.floor(turnCount / 8), 1, 0]);
  for (const turns of [...counts].sort((one, other) => other - one)) {
    if (turns < (current.turns ?? turnCount)) yield { ...styled, turns };
  }
}

export function described({ style, turns }: Reduction, turnCount: number): string {
  const changes = style === undefined ? [] : [STYLES[style]];
  if (turns !== undefined) changes.push(`with ${turns} of its ${turnCount} turns`);
  return changes.join(" and ");
}

/** Rebuilds the model's responses from their texts and calls. It never reads the page's messages, which are not redacted. */
export function restyled(items: unknown[], style: Style | undefined, format: Format): unknown[] {
  if (style === undefined) return items;
  const rebuilt: unknown[] = [];
  let parts: Part[] = [];
  const calls = new Map<string, Part>();
  for (const piece of items.flatMap((item) => format.piecesOf(item))) {
    if ("kept" in piece) {
      rebuilt.push(...responseItems(parts, style, format), piece.kept);
      parts = [];
    } else if ("tool" in piece) {
      const call = { type: `tool-${piece.tool}`, toolCallId: piece.id, input: piece.input };
      calls.set(piece.id, call);
      parts.push(call);
    } else if ("result" in piece) {
      Object.assign(calls.get(piece.id) ?? {}, { state: "output-available", output: piece.result || null });
      parts.push({ type: "step-start" });
    } else parts.push({ type: "text", text: piece.text });
  }
  return [...rebuilt, ...responseItems(parts, style, format)];
}

function responseItems(parts: Part[], style: Style, format: Format): unknown[] {
  if (style === "plain") return converted(newReply("", closed(parts)), format);
  const texts = parts.map((part) => ("toolCallId" in part ? describedCall(part) : part.text));
  return converted(newReply("", [{ type: "text", text: texts.filter(Boolean).join("\n\n") }]), format);
}

/** Leaves the result out, because code that redacts the results of tools would not look for one in the model's text. */
function describedCall(part: Part): string {
  const { tool, input } = callOf(part);
  return `(A call of ${tool} with ${jsonOf(input)} was requested. Its outcome is left out, so check before you repeat it.)`;
}
