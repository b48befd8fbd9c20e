// Decides whether a recorded answer or effect may be for something else than the call that would now receive it. That can happen
// after a retry or fork from a step, after a rollback, and when the task has new data.

import type { Notes, Row } from "./journal.ts";

/** The facts about a call that are compared with a record. */
export interface Caller {
  calledAfter: number;
  notes: Notes;
}

/** Returns whether the row was recorded before a retry or fork replaced the task's data. */
export function hasOldData(row: Row, dataVersion: unknown): boolean {
  return (row.notes?.data_version ?? 0) !== (dataVersion ?? 0);
}

/** Returns whether the call must not take the row, and needs a new answer or a decision instead. */
export function isOutdated(row: Row, caller: Caller): boolean {
  if (row.kind === "question") return isOutdatedAnswer(row, caller);
  return row.kind === "effect" && isOutdatedEffect(row, caller);
}

/** Returns whether a call was recorded after the row's outcome and with the same data, so that it may depend on that outcome. */
export function hasSuccessor(row: Row, rows: Iterable<Row>): boolean {
  const { order } = row;
  if (order === undefined || row.reopened) return false;
  const follows = (other: Row): boolean => !other.reopened && !other.notes?.optional && (other.called_after ?? 0) >= order;
  return Iterator.from(rows).some((other) => follows(other) && !hasOldData(other, row.notes?.data_version));
}

function isOutdatedAnswer(row: Row, { notes }: Caller): boolean {
  if (row.status !== "completed") return false;
  const isVouchedFor = notes.matched === true && row.notes?.fingerprint === notes.fingerprint;
  return !isVouchedFor && (isRolledBack(row) || hasOldData(row, notes.data_version));
}

/** An effect without `key` and `match` is known only by its place among the calls. */
function isOutdatedEffect(row: Row, { calledAfter, notes }: Caller): boolean {
  const isAnonymous = row.key === "" && row.notes?.fingerprint === undefined;
  if (!isAnonymous || !mayHaveHappened(row)) return false;
  const hasMoved = row.reopened === true && row.called_after !== calledAfter;
  return hasMoved || isRolledBack(row) || hasOldData(row, notes.data_version);
}

/** Returns whether a rewind or a rollback has kept the row's result. An ordinary retry reopens only results of aborted calls. */
export function isRolledBack(row: Row): boolean {
  return row.status === "completed" && row.reopened === true && (row.rewound === true || !row.notes?.aborted);
}

export function mayHaveHappened(effect: Row): boolean {
  return effect.status !== "open" && effect.notes?.failure !== "known";
}
