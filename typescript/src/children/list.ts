// Awaits a list of child tasks. A short list has a journal entry for each child, and a long one is a map (map.ts).

import { typeOf } from "../definitions.ts";
import { type CallOptions, fingerprint } from "../replay/call.ts";
import { refusal, StepError } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import { callMap, MAP_NAME } from "./map.ts";
import { checkListSize, MapList } from "./map-list.ts";
import { type Child, encodeChild } from "./requests.ts";
import { callTask } from "./task.ts";

const MAP_ITEMS_MIN = 1_001;
const ENTRIES_MAX = 10_000;

export type ListOptions = Omit<CallOptions, "match"> & { returnErrors?: boolean };

export type Children<Data = unknown, Result = unknown> = Iterable<Child<Data, Result>>;

export function isList(value: unknown): value is Children {
  return typeof value === "object" && value !== null && Symbol.iterator in value;
}

/** `version` is the version of the agent. */
export function callList(run: Run, list: Children, options: ListOptions, version: string | undefined): Promise<unknown[]> {
  if (Array.isArray(list)) checkListSize(list.length); // Encoding a million children first would take seconds.
  const { returnErrors = false, ...callOptions } = options;
  const rest = Iterator.from(list);
  const first = takeFrom(rest, ENTRIES_MAX + 1);
  const results = isMap(run, first, String(options.key ?? ""))
    ? callMap(run, new MapList(run, Iterator.concat(first, rest)), { ...callOptions, returnErrors, version })
    : callEach(run, first, callOptions, returnErrors);
  results.catch(() => {}); // Like any durable call, it may fail while the function awaits another one.
  return results;
}

/** Unlike `Iterator.take`, this leaves the iterator open. */
function takeFrom(children: Iterator<Child>, countMax: number): Child[] {
  const taken: Child[] = [];
  while (taken.length < countMax) {
    const next = children.next();
    if (next.done) break;
    taken.push(next.value);
  }
  return taken;
}

/** A long list whose children already have entries of their own keeps them. */
function isMap(run: Run, children: Child[], key: string): boolean {
  const [first] = children;
  if (!first || children.length < MAP_ITEMS_MIN) return false;
  if (run.nextRecord(MAP_NAME, key)?.called_after === run.delivered) return true;
  if (!run.attempt.channel.hasMaps) return false;
  const recordedChild = run.nextRecord(String(typeOf(first.task_type)), key);
  const isCalledHere = recordedChild?.kind === "child" && recordedChild.called_after === run.delivered;
  const hasOwnEntries = isCalledHere && recordedChild.notes?.fingerprint === fingerprint(first.task_data, "the child");
  return !hasOwnEntries;
}

function callEach(run: Run, children: Child[], options: CallOptions, returnErrors: boolean): Promise<unknown[]> {
  if (run.callCount + children.length > ENTRIES_MAX) {
    const reason = "the children of ctx.call would take the task past its limit of 10,000 recorded steps";
    throw refusal("too_many_steps", `${reason}. On a cluster, more than 1,000 children are one step. ctx.restart makes room`);
  }
  // Encode all children first, so that none starts if one is invalid.
  const encoded = children.map((child) => encodeChild(run, child));
  const calls = children.map((child, position) => callTask(run, child, options, encoded[position]));
  return Promise.allSettled(calls).then((outcomes) => resultsOf(outcomes, returnErrors));
}

/** An abort or a cancellation is thrown before the error of any child, as it is for a map. */
function resultsOf(outcomes: PromiseSettledResult<unknown>[], returnErrors: boolean): unknown[] {
  const failures = outcomes.filter((outcome) => outcome.status === "rejected");
  const interruption = failures.find(({ reason }) => !(reason instanceof StepError));
  const thrown = interruption ?? (returnErrors ? undefined : failures[0]);
  if (thrown !== undefined) throw thrown.reason;
  return outcomes.map((outcome) => (outcome.status === "fulfilled" ? outcome.value : outcome.reason));
}
