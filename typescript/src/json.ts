// Converts values to JSON and back. Unlike `JSON.stringify` and `JSON.parse`, it never rounds or drops a value.

import { recognizeCopies } from "./copies.ts";
import { NotJsonError } from "./errors.ts";

export const DEPTH_MAX = 64;
const BIGINT_MIN = -(2n ** 63n);
const BIGINT_MAX = 2n ** 64n - 1n;

/** A reference to bytes that the cluster stores. It can appear anywhere in a task's data or result. */
export class StoredBlob {
  /** The SHA-256 of the content, in hexadecimal. */
  readonly sha256: string;
  /** The size in bytes, if known. */
  readonly size: number | undefined;
  /** The tenant that owns the blob, if known. */
  readonly tenant: string | undefined;

  constructor(sha256: string, size?: number, tenant?: string) {
    this.sha256 = sha256;
    this.size = size;
    this.tenant = tenant;
  }
}

/** JSON that has already been encoded. */
export class Raw {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

export type Collection = Map<unknown, unknown> | Set<unknown>;

export interface Encoding {
  /** The field that marks a reference to a blob. */
  blobField: string;
  /**
   * Whether to replace a lone surrogate with U+FFFD, and `undefined` in an array with null, instead of throwing. Throwing would
   * discard a result that may have cost money, such as a model's response.
   */
  repairs?: boolean;
  /** Whether to refuse objects that would come back with another type, such as a `Date`. */
  isPlain?: boolean;
  sortsKeys?: boolean;
  /** Returns the value to write in place of a `Map` or a `Set`. Without this function, they are refused. */
  convert?: (collection: Collection) => unknown;
}

class Refusal extends Error {
  path = "";
}

/** Returns the value as JSON, without properties that are `undefined`. `what` names the value in errors. */
export function encode(value: unknown, what: string, { blobField, repairs, isPlain, sortsKeys, convert }: Encoding): string {
  function write(item: unknown, depth: number): string {
    if (typeof item !== "object" || item === null) {
      return writeScalar(!repairs ? item : typeof item === "string" ? item.toWellFormed() : (item ?? null));
    }
    if (item instanceof Raw) return item.text;
    if (depth > DEPTH_MAX) throw new Refusal(`is nested more than ${DEPTH_MAX} levels deep, or contains itself. Flatten it`);
    if (item instanceof StoredBlob) {
      return JSON.stringify({ [blobField]: item.sha256, bytes: item.size ?? null, tenant: item.tenant ?? null });
    }
    if (item instanceof Date && Number.isNaN(item.getTime())) throw new Refusal("is an invalid Date. Pass a valid one, or null");
    if (item instanceof ArrayBuffer || ArrayBuffer.isView(item)) throw new Refusal("is binary data. Store it with uploadBlob()");
    if (isPlain && !Array.isArray(item) && !isPlainObject(item)) {
      throw new Refusal(`is an instance of ${item.constructor?.name}, which a replay cannot restore. Convert it to plain data`);
    }
    if ("toJSON" in item && typeof item.toJSON === "function") return write(item.toJSON(), depth + 1);
    if (convert && (item instanceof Map || item instanceof Set)) return write(convert(item), depth);
    const writePart = (part: unknown, key: string | number): string => {
      try {
        return (typeof key === "string" ? `${write(key, depth)}:` : "") + write(part, depth + 1);
      } catch (error) {
        if (error instanceof Refusal) error.path = `/${key}${error.path}`;
        throw error;
      }
    };
    if (Array.isArray(item)) return `[${Array.from(item, writePart).join(",")}]`;
    const kind = Object.prototype.toString.call(item).slice(8, -1);
    if (kind === "Promise") throw new Refusal("is a Promise. Await it first");
    if (kind !== "Object") throw new Refusal(`has the type ${kind}, which JSON cannot hold. Convert it to an object or an array`);
    const entries = Object.entries(item).filter(([, part]) => part !== undefined);
    if (sortsKeys) entries.sort(([one], [other]) => (one < other ? -1 : 1));
    return `{${entries.map(([key, part]) => writePart(part, key)).join(",")}}`;
  }

  try {
    return write(value, 0);
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    throw new NotJsonError(`${what}${error.path && ` at ${error.path.slice(0, 200).toWellFormed()}`} ${error.message}`);
  }
}

function writeScalar(item: unknown): string {
  if (typeof item === "string") {
    if (item.isWellFormed()) return JSON.stringify(item);
    throw new Refusal("has half of a surrogate pair, as when slice() cuts an emoji. Call toWellFormed() on the text");
  }
  if (typeof item === "number") {
    if (!Number.isFinite(item)) throw new Refusal(`is ${item}, which JSON cannot hold. Pass null or a string`);
    // Write an unsafe integer with an exponent, so that the receiver parses it as a float and not as an exact integer.
    return Math.abs(item) > Number.MAX_SAFE_INTEGER ? item.toExponential() : String(item);
  }
  if (typeof item === "bigint") {
    if (item >= BIGINT_MIN && item <= BIGINT_MAX) return String(item);
    throw new Refusal("has more than 64 bits, so a Python agent would round it. Pass a string");
  }
  if (typeof item === "boolean" || item === null) return String(item);
  throw new Refusal(`is ${item === undefined ? "undefined" : `a ${typeof item}`}, which JSON cannot hold. Pass null instead`);
}

/** Parses JSON. An integer that a `number` would round becomes a `bigint`. */
export function decode(text: string): unknown {
  return JSON.parse(text, /\d{16}/.test(text) ? exactly : undefined);
}

function exactly(_key: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  if (context?.source === undefined) throw new NotJsonError(`this runtime cannot read ${value} exactly. Use Node.js 26 or newer`);
  return /^-?\d+$/.test(context.source) ? BigInt(context.source) : value;
}

export function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function isPlainObject(value: unknown): value is Record<string, unknown> {
  return isRecord(value) && Object.getPrototypeOf(Object.getPrototypeOf(value) ?? value) === null;
}

recognizeCopies(StoredBlob, "StoredBlob");
