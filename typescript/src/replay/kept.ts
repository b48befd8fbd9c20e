// Tracks the effects that a retry, a fork or a rollback has kept, and finds the one that a new call may repeat.
//
// A kept effect counts for every call with its name, but only until the second `ctx.restart`, because a loop would otherwise need
// a decision for each of its items. It counts without a time limit for an identical call, which also has its key and its inputs,
// and for such a call in a new child. A call that claims the effect's record, or has had a decision about it, ends both. If the
// key and the inputs of a kept effect are not known, every call with its name may be identical.

import { crc32 } from "node:zlib";
import type * as wire from "../wire.ts";
import { type Call, digestOfCall, fingerprint } from "./call.ts";
import type { Journal, Notes, Row } from "./journal.ts";
import { hasOldData, mayHaveHappened } from "./outdated.ts";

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
const ANY_NAME = "";

/** A kept effect. It has no row after `ctx.restart`. */
export type KeptEffect = { id: string; row?: Row };
type Namesake = KeptEffect & { nameDigest: string };
/** Without a digest, it stands for all calls with its name. With the name `ANY_NAME`, it stands for all calls. */
type KeptCall = KeptEffect & { name: string; digest?: string };
/** The form in which the task's notes store kept calls: each name with its digests, or with none if they did not fit. */
type StoredCalls = [name: string, digests: string[]][];

/** The kept effects that a call may repeat. */
export interface Repetition {
  /** The effect that a question shows. */
  shown: KeptEffect;
  identical?: KeptEffect;
  /** True if the call is known to have the key and the inputs of `identical`, because it has at least one of the two. */
  isExact: boolean;
  /** True if the call may do the work of `shown` with other arguments, which its `verify` function would not check. */
  mayDiffer: boolean;
}

export class KeptEffects {
  readonly #namesakes = new Map<string, Namesake>();
  readonly #calls = new Map<string, KeptCall>();

  load({ page: { notes, data_version }, rows }: Journal): void {
    for (const [at, nameDigest] of ((notes.kept_effects ?? []) as string[]).entries()) {
      this.#namesakes.set(`deleted ${at}`, { id: `deleted ${at}`, nameDigest });
    }
    // An older SDK has stored only the digests of the names.
    const unknownCalls: StoredCalls = this.#namesakes.size > 0 ? [[ANY_NAME, []]] : [];
    for (const [name, digests] of (notes.kept_calls ?? unknownCalls) as StoredCalls) {
      for (const digest of digests.length > 0 ? digests : [undefined]) {
        const id = `deleted call ${this.#calls.size}`;
        this.#calls.set(id, { id, name, digest });
      }
    }
    for (const [id, row] of rows) {
      if (!isKept(row, data_version)) continue;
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
    const calls = [...this.#calls.values()].filter(({ name }) => name === entry.name || name === ANY_NAME);
    const identical = calls.find(({ digest }) => digest === entry.notes.digest);
    const isExact = identical !== undefined && identical.digest !== BLANK_DIGEST;
    const own = digestOfName(entry.name);
    const namesakes = [...this.#namesakes.values()].filter(({ nameDigest }) => nameDigest === own);
    // After a restart, the identical call has a namesake without a row, which the same decision must settle.
    const closest =
      identical === undefined
        ? (namesakes.find(({ row }) => row?.key === entry.key) ?? namesakes[0])
        : namesakes.find(({ row }) => row === identical.row);
    const shown = closest ?? identical ?? calls.find(({ digest }) => digest === undefined);
    return shown && { shown, identical, isExact, mayDiffer: closest !== undefined && !isExact };
  }

  /** Returns the `effects_in_doubt` of a new child. */
  forChild(): wire.EffectInDoubt[] | undefined {
    return this.#calls.size === 0 ? undefined : listOf([...this.#calls.values()]);
  }

  /** Adds the kept effects to the notes that outlast `ctx.restart`. */
  forRestart(others: Notes): Notes {
    const recorded = [...this.#namesakes.values()].filter(({ row }) => row !== undefined);
    const notes = { ...others, kept_effects: recorded.slice(0, NAMESAKES_MAX).map(({ nameDigest }) => nameDigest) };
    const kept_calls = storedFormOf([...this.#calls.values()], NOTES_BYTES_MAX - bytesOf(notes));
    return { ...notes, kept_calls };
  }
}

/**
 * Returns whether the row is an effect that may have happened, and that the function may not call again. In an ordinary retry,
 * the replay claims all such rows before any new work starts.
 */
export function isKept(row: Row, dataVersion: unknown): boolean {
  if (row.kind !== "effect" || !mayHaveHappened(row)) return false;
  if (row.rewound) return true;
  const isCleanup = row.notes?.optional === true;
  return !isCleanup && (row.reopened === true || hasOldData(row, dataVersion));
}

/** Returns the items of the assignment's `effects_in_doubt` that the call may repeat. */
export function listedDoubts(listed: wire.EffectInDoubt[], { entry }: Call): { isExact: boolean }[] {
  const own = `${DIGEST_PREFIX}${entry.notes.digest}`;
  return listed
    .filter(({ name = entry.name, key = entry.key }) => name === entry.name && key === entry.key)
    .filter(({ key_marks }) => key_marks === undefined || key_marks.includes(crc32(entry.key)))
    .filter(({ digest }) => digest === own || !digest?.startsWith(DIGEST_PREFIX))
    .map(({ digest }) => ({ isExact: digest === own }));
}

function digestOfName(name: string): string {
  return fingerprint(name, "an effect").slice(0, 8);
}

/** An older SDK has recorded no digest. The `match` of its calls may be only the id of a tool call, so their inputs are unknown. */
function digestOfRow({ key, notes }: Row): string | undefined {
  if (typeof notes?.digest === "string") return notes.digest;
  return notes?.fingerprint === undefined ? digestOfCall(key, undefined) : undefined;
}

function listOf(calls: KeptCall[]): wire.EffectInDoubt[] {
  const names = new Set(calls.map(({ name }) => name));
  if (names.has(ANY_NAME) || names.size > LISTED_MAX) return [{}];
  if (calls.length > LISTED_MAX) return Array.from(names, (name) => ({ name }));
  return calls.map(({ name, digest }) => ({ name, digest: digest && DIGEST_PREFIX + digest }));
}

/** Drops the digests of one name after another, beginning with the name that has the most, until the rest fits. */
function storedFormOf(calls: KeptCall[], bytesMax: number): StoredCalls {
  const stored: StoredCalls = [];
  for (const [name, group] of Map.groupBy(calls, ({ name }) => name)) {
    const digests = group.flatMap(({ digest }) => digest ?? []);
    stored.push([name, digests.length === group.length ? digests : []]);
  }
  let bytes = bytesOf(stored);
  for (const [, digests] of stored.toSorted(([, one], [, other]) => other.length - one.length)) {
    if (bytes <= bytesMax) break;
    bytes -= bytesOf(digests) - bytesOf([]);
    digests.length = 0;
  }
  return bytes <= bytesMax ? stored : [[ANY_NAME, []]];
}

function bytesOf(value: unknown): number {
  return Buffer.byteLength(JSON.stringify(value));
}
