// Tracks the effects that a retry or fork from a step has kept, and finds the one that a new call may repeat.
//
// A kept effect counts for every call with its name, but only until the second `ctx.restart`, because a loop would otherwise need
// a decision for each of its items. It counts without a time limit for an identical call, which also has its key and its inputs,
// and for such a call in a new child. A call that claims the effect's record, or has had a decision about it, ends both.

import type * as wire from "../wire.ts";
import { type Call, digestOfCall, fingerprint } from "./call.ts";
import type { Journal, Notes, Row } from "./journal.ts";

/** The maximum number of effects that count for every call with their name after `ctx.restart`. */
const NAMESAKES_MAX = 100;
/** The maximum number of items in the `effects_in_doubt` of a new child. */
const LISTED_MAX = 32;
/** The cluster stores 8 KiB of notes for a task. The rest is for the notes that a suspension adds. */
const NOTES_BYTES_MAX = 8_000;
/** Marks this SDK's digests in `effects_in_doubt`. Another SDK cannot compute them, and compares only the name. */
const DIGEST_PREFIX = "ts:";
/** The digest of a call that has neither a key nor inputs. It says nothing about the work that the call does. */
const BLANK_DIGEST = digestOfCall("", undefined);

/** A kept effect. It has no row after `ctx.restart`. */
export type KeptEffect = { id: string; row?: Row };
type Namesake = KeptEffect & { nameDigest: string };
type KeptCall = KeptEffect & { name: string; digest: string };
/** The form in which the task's notes store kept calls: each name with its digests. */
type StoredCalls = [name: string, digests: string[]][];

/** The kept effects that a call may repeat. */
export interface Repetition {
  /** The effect that a question shows. */
  shown: KeptEffect;
  identical?: KeptEffect;
  /** True if the call is known to have the key and the inputs of `identical`, because it has at least one of the two. */
  isExact: boolean;
}

export class KeptEffects {
  readonly #namesakes = new Map<string, Namesake>();
  readonly #calls = new Map<string, KeptCall>();
  /** True if an older SDK has restarted the task, and so has stored only the names of the kept effects. */
  #lacksCalls = false;

  load({ page: { notes }, rows }: Journal): void {
    for (const [at, nameDigest] of ((notes.kept_effects ?? []) as string[]).entries()) {
      this.#namesakes.set(`deleted ${at}`, { id: `deleted ${at}`, nameDigest });
    }
    this.#lacksCalls = this.#namesakes.size > 0 && notes.kept_calls === undefined;
    for (const [name, digests] of (notes.kept_calls ?? []) as StoredCalls) {
      for (const digest of digests) {
        const id = `deleted call ${this.#calls.size}`;
        this.#calls.set(id, { id, name, digest });
      }
    }
    for (const [id, row] of rows) {
      if (!isKept(row)) continue;
      this.#namesakes.set(id, { id, row, nameDigest: digestOfName(row.name) });
      this.#calls.set(id, { id, row, name: row.name, digest: digestOfRow(row) });
    }
  }

  /** Notes that a call has got the record with this id. */
  claim(id: string): void {
    this.#namesakes.delete(id);
    this.#calls.delete(id);
  }

  /** Applies the notes of an effect that has ended after a decision. */
  settle({ notes, status }: Row): void {
    if (typeof notes?.repeats === "string") this.#namesakes.delete(notes.repeats);
    if (typeof notes?.settles === "string" && status === "completed") this.claim(notes.settles);
  }

  repeatedBy({ entry }: Call): Repetition | undefined {
    if (this.#namesakes.size + this.#calls.size === 0) return undefined;
    const identical = [...this.#calls.values()].find(({ name, digest }) => name === entry.name && digest === entry.notes.digest);
    const isExact = identical !== undefined && identical.digest !== BLANK_DIGEST;
    const own = digestOfName(entry.name);
    const namesakes = [...this.#namesakes.values()].filter(({ nameDigest }) => nameDigest === own);
    // After a restart, the identical call has a namesake without a row, which the same decision must settle.
    const closest =
      identical === undefined
        ? (namesakes.find(({ row }) => row?.key === entry.key) ?? namesakes[0])
        : namesakes.find(({ row }) => row === identical.row);
    const shown = closest ?? identical;
    return shown && { shown, identical, isExact };
  }

  /** Returns the `effects_in_doubt` of a new child, or the text of a warning if they cannot protect every kept effect. */
  forChild({ page }: Journal): { effects?: wire.EffectInDoubt[]; warning?: string } {
    const calls = [...this.#calls.values()];
    const risk = "A new child may repeat an effect that a retry or fork has kept";
    const warning = this.#lacksInputs
      ? `${risk}, because an older SDK did not record its inputs. Check the child's effects.`
      : undefined;
    if (calls.length === 0) return { warning };
    if (page.rewound_after === undefined) {
      return { warning: `${risk}, because the cluster had an older version at that time. Check its effects.` };
    }
    return { effects: listOf(calls), warning };
  }

  /** Adds the kept effects to the notes that outlast `ctx.restart`. Also returns a warning for each reason to leave some out. */
  forRestart(others: Notes): { notes: Notes; warnings: string[] } {
    const warnings: string[] = [];
    const risk = "may be repeated without a decision after this ctx.restart";
    if (this.#lacksInputs) {
      warnings.push(
        `The effects that a retry or fork has kept ${risk}, because an older SDK did not record their inputs. Check the later effects.`,
      );
    }
    // A call without a key and inputs is identical to all such calls with its name, so a loop would ask about them for ever.
    const isExpired = ({ row, digest }: KeptCall): boolean => row === undefined && digest === BLANK_DIGEST;
    const expired = [...this.#calls.values()].find(isExpired);
    if (expired !== undefined) {
      const title = `The effect ${JSON.stringify(expired.name)}, which a retry or fork has kept,`;
      warnings.push(`${title} ${risk}, because it has neither key nor match. Check its later calls, and give it one of the two.`);
    }
    const recorded = [...this.#namesakes.values()].filter(({ row }) => row !== undefined);
    const notes = { ...others, kept_effects: recorded.slice(0, NAMESAKES_MAX).map(({ nameDigest }) => nameDigest) };
    const calls = [...this.#calls.values()].filter((call) => !isExpired(call));
    const fitting = firstThatFit(calls, NOTES_BYTES_MAX - bytesOf(notes));
    if (fitting.length < calls.length) {
      const counts = `A retry or fork has kept ${calls.length} effects that were not called again, and only ${fitting.length} fit`;
      warnings.push(`${counts} into the task's notes. The others ${risk}, so check the later effects.`);
    }
    const byName = Map.groupBy(fitting, ({ name }) => name);
    const kept_calls: StoredCalls = [...byName].map(([name, group]) => [name, group.map(({ digest }) => digest)]);
    return { notes: { ...notes, kept_calls }, warnings };
  }

  /** True if an identical call may go unnoticed. An older SDK recorded only the id of a tool's call, as its `match`. */
  get #lacksInputs(): boolean {
    const mayBeOlderTool = ({ row }: KeptCall): boolean =>
      row?.notes?.fingerprint !== undefined && row.notes.digest === undefined;
    const hasNamesOnly = this.#lacksCalls && [...this.#namesakes.values()].some(({ row }) => row === undefined);
    return hasNamesOnly || [...this.#calls.values()].some(mayBeOlderTool);
  }
}

/** Returns whether the row is an effect that a retry or fork has kept, and that may have happened. */
export function isKept(row: Row): boolean {
  return row.rewound === true && row.status !== "open" && row.notes?.failure !== "known";
}

/** Returns the items of the assignment's `effects_in_doubt` that the call may repeat. */
export function listedDoubts(listed: wire.EffectInDoubt[], { entry }: Call): { isExact: boolean }[] {
  const own = `${DIGEST_PREFIX}${entry.notes.digest}`;
  return listed
    .filter(({ name = entry.name, key = entry.key }) => name === entry.name && key === entry.key)
    .filter(({ digest }) => digest === own || !digest?.startsWith(DIGEST_PREFIX))
    .map(({ digest }) => ({ isExact: digest === own }));
}

function digestOfName(name: string): string {
  return fingerprint(name, "an effect").slice(0, 8);
}

/** An older SDK has recorded no digest, so the `match` of its calls stands for their inputs. */
function digestOfRow({ key, notes }: Row): string {
  return (notes?.digest as string | undefined) ?? digestOfCall(key, notes?.fingerprint as string | undefined);
}

function listOf(calls: KeptCall[]): wire.EffectInDoubt[] {
  if (calls.length <= LISTED_MAX) return calls.map(({ name, digest }) => ({ name, digest: DIGEST_PREFIX + digest }));
  const names = [...new Set(calls.map(({ name }) => name))];
  return names.length <= LISTED_MAX ? names.map((name) => ({ name })) : [{}];
}

function firstThatFit(calls: KeptCall[], bytesMax: number): KeptCall[] {
  const names = new Set<string>();
  let bytes = 0;
  for (const [at, { name, digest }] of calls.entries()) {
    if (!names.has(name)) bytes += bytesOf([name, []]) + 1;
    names.add(name);
    bytes += bytesOf(digest) + 1;
    if (bytes > bytesMax) return calls.slice(0, at);
  }
  return calls;
}

function bytesOf(value: unknown): number {
  return Buffer.byteLength(JSON.stringify(value));
}
