// Converts a task's result to JSON. Unlike other values, it may contain a `Map` or a `Set`, because a tool's output may.

import { type Collection, encode } from "../json.ts";

const CONVERTED = "a Map or a Set in the task's result has become an object or an array. Return plain data.";

interface EncodedResult {
  json: string;
  /** Says how the result has changed, if it has. */
  warning?: string;
}

export function encodeResult(result: unknown, blobField: string): EncodedResult {
  let hasCollection = false;
  function convert(collection: Collection): unknown {
    hasCollection = true;
    return plainFormOf(collection);
  }
  const json = encode(result ?? null, "the task's result", { blobField, repairs: true, convert });
  return { json, warning: hasCollection ? CONVERTED : undefined };
}

/** A `Map` becomes an object if its keys can be the names of fields, and otherwise an array of pairs. */
function plainFormOf(collection: Collection): unknown {
  if (collection instanceof Set) return [...collection];
  const keys = [...collection.keys()];
  const hasNames = keys.every((key) => typeof key === "string") || keys.every((key) => typeof key === "number");
  return hasNames ? Object.fromEntries(collection) : [...collection];
}
