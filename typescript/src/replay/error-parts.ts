// Copies an error's plain fields and its causes for the journal, and gives them back to the replayed error.

import { isPlainObject, isRecord } from "../json.ts";
import { isSecretName, masked } from "./secrets.ts";

/** The cluster stores 16 KiB of an error's details, which must also hold the traceback. */
const BYTES_MAX = 4_000;
const CAUSES_MAX = 4;
const CAUSE_CHARACTERS_MAX = 300;
const DEPTH_MAX = 4;
const ITEMS_MAX = 50;
/** Fields that are stored elsewhere, or that describe the request and so can hold its credentials and its body. */
const LEFT_OUT =
  /^(name|message|stack|cause|retryable|retryAfterMs|config|options|headers|request|requestHeaders|requestBodyValues|__proto__)$/;

export interface Parts {
  fields?: Record<string, unknown>;
  /** The chain of causes, outermost first. */
  causes?: { name: string; message: string; fields?: Record<string, unknown> }[];
}

/** Returns the parts of an error that fit. A field is kept whole or left out. */
export function partsOf(error: Record<string, unknown>): Parts {
  try {
    return fittingPartsOf(error);
  } catch {
    return {}; // A cause that cannot be read must not cost the error its code.
  }
}

function fittingPartsOf(error: Record<string, unknown>): Parts {
  let bytesLeft = BYTES_MAX;
  function fits(value: unknown): boolean {
    const bytes = Buffer.byteLength(JSON.stringify(value));
    if (bytes > bytesLeft) return false;
    bytesLeft -= bytes;
    return true;
  }
  function fieldsOf(source: unknown): Parts["fields"] {
    const fields = isRecord(source) ? plainEntries(source, 0).filter((entry) => !LEFT_OUT.test(entry[0]) && fits(entry)) : [];
    return fields.length > 0 ? Object.fromEntries(fields) : undefined;
  }

  // The causes' messages get their room first, because they usually explain the error.
  const causes = causesOf(error).filter((cause) => fits(summaryOf(cause)));
  const fields = fieldsOf(error);
  const described = causes.map((cause) => ({ ...summaryOf(cause), fields: fieldsOf(cause) }));
  return { fields, causes: described.length > 0 ? described : undefined };
}

/** Adds the recorded fields and causes to an error. The fields that it already has stay as they are. */
export function restoreParts(error: Error, { fields = {}, causes = [] }: Parts): void {
  for (const [name, value] of Object.entries(fields)) {
    if (Reflect.get(error, name) === undefined) Reflect.set(error, name, value);
  }
  const [first, ...others] = causes;
  if (first === undefined) return;
  const cause = new Error(first.message);
  cause.name = first.name;
  cause.stack = `${first.name}: ${first.message}`;
  restoreParts(cause, { fields: first.fields, causes: others });
  Object.defineProperty(error, "cause", { value: cause, writable: true, configurable: true });
}

export function cut(text: string, length: number): string {
  return text.slice(0, length).toWellFormed().replaceAll("\0", "\uFFFD");
}

function causesOf(error: unknown): unknown[] {
  const causes: unknown[] = [];
  let outer = error;
  while (isRecord(outer) && causes.length < CAUSES_MAX) {
    outer = outer.cause ?? (outer instanceof AggregateError ? outer.errors[0] : undefined);
    if (outer !== undefined) causes.push(outer);
  }
  return causes;
}

function summaryOf(cause: unknown): { name: string; message: string } {
  const { name = "Error", message = "" } = isRecord(cause) ? cause : { name: undefined, message: cause };
  return { name: cut(String(name), 60), message: cut(masked(String(message)), CAUSE_CHARACTERS_MAX) };
}

/** Returns copies of an object's plain fields. It calls no getter, because one may throw. */
function plainEntries(source: object, depth: number): [string, unknown][] {
  const entries: [string, unknown][] = [];
  for (const name of Object.keys(source).slice(0, ITEMS_MAX)) {
    const copy = plainCopy(Object.getOwnPropertyDescriptor(source, name)?.value, depth + 1);
    if (copy !== undefined) entries.push([name.toWellFormed(), isSecretName(name) ? "***" : copy]);
  }
  return entries;
}

function plainCopy(value: unknown, depth: number): unknown {
  if (typeof value === "string") return masked(value).toWellFormed();
  if (value === null || typeof value === "boolean" || Number.isFinite(value)) return value;
  if (depth > DEPTH_MAX) return undefined;
  if (isPlainObject(value)) return Object.fromEntries(plainEntries(value, depth));
  if (!Array.isArray(value) || value.length > ITEMS_MAX) return undefined;
  const items = Array.from(value, (item) => plainCopy(item, depth + 1));
  return items.includes(undefined) ? undefined : items;
}
