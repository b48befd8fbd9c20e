// Copies an error's plain fields and its causes for the journal, and gives them back to the replayed error.

import { isPlainObject, isRecord } from "../json.ts";
import { isSecretName, type Mask, maskFor } from "./secrets.ts";

/** The cluster stores 16 KiB of an error's details, which must also hold the traceback. */
const BYTES_MAX = 4_000;
const CAUSES_MAX = 4;
const CAUSE_CHARACTERS_MAX = 300;
const DEPTH_MAX = 4;
const ITEMS_MAX = 50;
/** The fields of an error that are stored elsewhere or must not be restored. */
const LEFT_OUT = /^(name|message|stack|cause|retryable|retryAfterMs|__proto__)$/;
/** Fields that describe a request or a command, and so can hold its credentials and its body. */
const REQUEST_FIELD = /^(config|options|headers|request|requestHeaders|requestBody|requestBodyValues|spawnargs)$/;
const BODY_FIELD = /^(data|_data|body|responseBody|error)$/;

/** The position of a value in an error. */
interface Place {
  mask: Mask;
  depth: number;
  /** The name of the field that holds the value. */
  name?: string;
  /** Whether the value belongs to a response's body, where a field such as `options` is the server's data. */
  isInBody?: boolean;
}

export interface Parts {
  fields?: Record<string, unknown>;
  /** The chain of causes, outermost first. */
  causes?: { name: string; message: string; fields?: Record<string, unknown> }[];
}

/** Returns the mask for all texts of an error, which can repeat those of its causes. */
export function maskOf(error: Record<string, unknown>): Mask {
  try {
    return maskFor([error, ...causesOf(error)]);
  } catch {
    return maskFor([error]); // The cause cannot be read.
  }
}

/** Returns the parts of an error that fit. A field is kept whole or left out. */
export function partsOf(error: Record<string, unknown>, mask: Mask): Parts {
  try {
    return fittingPartsOf(error, mask);
  } catch {
    return {}; // A cause that cannot be read must not cost the error its code.
  }
}

function fittingPartsOf(error: Record<string, unknown>, mask: Mask): Parts {
  let bytesLeft = BYTES_MAX;
  function fits(value: unknown): boolean {
    const bytes = Buffer.byteLength(JSON.stringify(value));
    if (bytes > bytesLeft) return false;
    bytesLeft -= bytes;
    return true;
  }
  function fieldsOf(source: unknown): Parts["fields"] {
    if (!isRecord(source)) return undefined;
    const entries = [source, streamedResponseOf(source)].flatMap((one) => plainEntries(one, { mask, depth: 0 }));
    const fields = entries.filter((entry) => !LEFT_OUT.test(entry[0]) && fits(entry));
    return fields.length > 0 ? Object.fromEntries(fields) : undefined;
  }

  // The causes' messages get their room first, because they usually explain the error.
  const causes = causesOf(error).filter((cause) => fits(summaryOf(cause, mask)));
  const fields = fieldsOf(error);
  const described = causes.map((cause) => ({ ...summaryOf(cause, mask), fields: fieldsOf(cause) }));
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

function summaryOf(cause: unknown, mask: Mask): { name: string; message: string } {
  const { name = "Error", message = "" } = isRecord(cause) ? cause : { name: undefined, message: cause };
  return { name: cut(String(name), 60), message: cut(mask(String(message)), CAUSE_CHARACTERS_MAX) };
}

/** Returns the status and the body of a `response` that is not plain data. That of got is the stream that Node.js has read. */
function streamedResponseOf(error: object): { response?: object } {
  const response = ownValue(error, "response");
  if (!isRecord(response) || isPlainObject(response)) return {};
  const body = ownValue(response, "body");
  return body === undefined ? {} : { response: { statusCode: ownValue(response, "statusCode"), body } };
}

function ownValue(source: object, name: string): unknown {
  return Object.getOwnPropertyDescriptor(source, name)?.value;
}

/** Returns copies of an object's plain fields, without those of a request. It calls no getter, because one may throw. */
function plainEntries(source: object, place: Place): [string, unknown][] {
  const entries: [string, unknown][] = [];
  for (const name of Object.keys(source).slice(0, ITEMS_MAX)) {
    const isResponseHeaders = name === "headers" && place.name === "response";
    const value = ownValue(source, name);
    const isChoices = name === "options" && Array.isArray(value) && !value.some(isRecord);
    if (REQUEST_FIELD.test(name) && !place.isInBody && !isResponseHeaders && !isChoices) continue;
    const isInBody = place.isInBody || isBody(name, source, place);
    const copy = plainCopy(value, { mask: place.mask, depth: place.depth + 1, name, isInBody });
    if (copy !== undefined) entries.push([name.toWellFormed(), isSecretName(name) ? "***" : copy]);
  }
  return entries;
}

/** Returns whether a field holds the body of a response. Some libraries put it into the error, beside the status and headers. */
function isBody(name: string, owner: object, place: Place): boolean {
  if (!BODY_FIELD.test(name)) return false;
  if (place.name === "response") return true;
  const hasStatus = "status" in owner || "statusCode" in owner;
  const hasHeaders = "headers" in owner || "responseHeaders" in owner;
  const hasOwnResponse = "response" in owner && "request" in owner;
  return (hasStatus && (hasHeaders || name === "body")) || hasOwnResponse;
}

function plainCopy(value: unknown, place: Place): unknown {
  if (typeof value === "string") return place.mask(value).toWellFormed();
  if (value === null || typeof value === "boolean" || Number.isFinite(value)) return value;
  if (place.depth > DEPTH_MAX) return undefined;
  if (isPlainObject(value)) return Object.fromEntries(plainEntries(value, place));
  if (!Array.isArray(value) || value.length > ITEMS_MAX) return undefined;
  const items = Array.from(value, (item) => plainCopy(item, { ...place, depth: place.depth + 1 }));
  return items.includes(undefined) ? undefined : items;
}
