// Converts a task's result to JSON. Unlike other values, it may contain a `Map` or a `Set`, because a tool's output may.

import { NotJsonError } from "../errors.ts";
import { type Collection, encode } from "../json.ts";

const CONVERTED = "a Map or a Set in the task's result has become an object or an array. Return plain data.";
const EMPTIED =
  "each Map and Set in the task's result has become {}, because JSON cannot hold the content of one. Return plain data.";

interface EncodedResult {
  json: string;
  /** Says how the result has changed, if it has. */
  warning?: string;
}

export function encodeResult(result: unknown, blobField: string): EncodedResult {
  let hasCollection = false;
  function encodeWith(replacementOf: (collection: Collection) => unknown): string {
    function convert(collection: Collection): unknown {
      hasCollection = true;
      return replacementOf(collection);
    }
    return encode(result ?? null, "the task's result", { blobField, repairs: true, convert });
  }

  try {
    const json = encodeWith(plainFormOf);
    return { json, warning: hasCollection ? CONVERTED : undefined };
  } catch (error) {
    if (!(error instanceof NotJsonError && hasCollection)) throw error;
    return { json: encodeWith(() => ({})), warning: EMPTIED };
  }
}

/** A `Map` becomes an object if its keys can be the names of fields, and otherwise an array of pairs. */
function plainFormOf(collection: Collection): unknown {
  if (collection instanceof Set) return [...collection];
  const keys = [...collection.keys()];
  const hasNames = keys.every((key) => typeof key === "string") || keys.every((key) => typeof key === "number");
  return hasNames ? Object.fromEntries(collection) : [...collection];
}
