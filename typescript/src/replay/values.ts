// Converts the results of steps, tools and models, which can contain dates and other objects, to plain data and back.

import { NotJsonError } from "../errors.ts";
import { DEPTH_MAX, isPlainObject, isRecord } from "../json.ts";

const TYPE = "$taskquorum";

/**
 * Converts a value as `JSON.stringify` does, but keeps dates, bytes, URLs and big integers. With `isOutput`, it also keeps a
 * `Buffer`, a `Map` and a `Set`. Recorded calls are identified by the form without them, which therefore must not change.
 */
export function pack(value: unknown, { isOutput = false } = {}): unknown {
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key, converted) {
    const item = this[key];
    if (item instanceof Date) return packDate(item);
    if (isOutput && Buffer.isBuffer(item)) return { [TYPE]: "bytes", text: item.toString("base64"), isBuffer: true };
    if (isOutput && converted instanceof Map) return { [TYPE]: "map", items: [...converted] };
    if (isOutput && converted instanceof Set) return { [TYPE]: "set", items: [...converted] };
    if (item instanceof Uint8Array) return { [TYPE]: "bytes", text: Buffer.from(item).toString("base64") };
    if (item instanceof URL) return { [TYPE]: "url", text: item.href };
    if (typeof item === "bigint") return { [TYPE]: "bigint", text: String(item) };
    // Escape an object that already has the `TYPE` key, so that `unpack` does not mistake it for a converted value.
    return isRecord(converted) && TYPE in converted ? { [TYPE]: "json", text: JSON.stringify(converted) } : converted;
  });
  return text === undefined ? undefined : JSON.parse(text);
}

/** Returns whether plain data contains a `Date`. It also returns true for a cycle, which `packDates` then refuses. */
export function hasDate(value: unknown, depth = 0): boolean {
  if (typeof value !== "object" || value === null) return false;
  if (value instanceof Date || depth > DEPTH_MAX) return true;
  return isContainer(value) && Object.values(value).some((part) => hasDate(part, depth + 1));
}

/** Converts only the dates in a step's result. Everything else is left for `encode` to accept or refuse. */
export function packDates(value: unknown, what: string, depth = 0): unknown {
  if (value instanceof Date) return packDate(value);
  if (!isContainer(value)) return value;
  if (depth > DEPTH_MAX)
    throw new NotJsonError(`${what} is nested more than ${DEPTH_MAX} levels deep, or contains itself. Flatten it`);
  if (Array.isArray(value)) return value.map((item) => packDates(item, what, depth + 1));
  const items = Object.entries(value).map(([name, part]) => [name, packDates(part, what, depth + 1)]);
  return TYPE in value ? { [TYPE]: "object", items } : Object.fromEntries(items);
}

function isContainer(value: unknown): value is object {
  return Array.isArray(value) || (isPlainObject(value) && typeof value.toJSON !== "function");
}

function packDate(date: Date): object {
  return { [TYPE]: "date", text: date.toJSON() };
}

export function isPackedBytes(value: unknown): boolean {
  return isPlainObject(value) && value[TYPE] === "bytes";
}

export function unpack(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(unpack);
  if (!isPlainObject(value)) return value;
  const text = typeof value.text === "string" ? value.text : "";
  switch (value[TYPE]) {
    case "date":
      return new Date(text);
    case "bytes":
      return value.isBuffer ? Buffer.from(text, "base64") : new Uint8Array(Buffer.from(text, "base64"));
    case "map":
      return new Map(unpack(value.items) as [unknown, unknown][]);
    case "set":
      return new Set(unpack(value.items) as unknown[]);
    case "object":
      return Object.fromEntries(unpack(value.items) as [string, unknown][]);
    case "url":
      return new URL(text);
    case "bigint":
      return BigInt(text);
    case "json":
      return JSON.parse(text);
    default:
      return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, unpack(part)]));
  }
}
