// Encodes the list of a map, and gives each item a mark, by which the cluster finds its child in every attempt.

import { typeOf } from "../definitions.ts";
import { fingerprint } from "../replay/call.ts";
import { refusal } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import { type Child, type EncodedChild, encodeChild } from "./requests.ts";

const ITEMS_MAX = 1_000_000;
const MARK_BYTES = 16;
const PAGE_ITEMS_MAX = 1_000;
/** A page stays below the usual limit of a proxy, unless a single item is larger. */
const PAGE_BYTES_MAX = 512 << 10;

export class MapList {
  /** Identifies the items, whatever their order. */
  readonly digest: string;
  readonly #items: EncodedChild[] = [];
  readonly #marks: Buffer;

  constructor(run: Run, children: Iterable<Child>) {
    const identities: string[] = [];
    for (const child of children) {
      checkListSize(this.size + 1);
      this.#add(encodeChild(run, child));
      identities.push(fingerprint([child.name, typeOf(child.task_type), child.task_data], "a child"));
    }
    this.#marks = marksOf(identities);
    this.digest = digestOf(this.#marks);
  }

  get size(): number {
    return this.#items.length;
  }

  /** Returns the marks of up to `count` items from the position `first` on, in base64. */
  marks(first: number, count: number): string {
    return this.#marks.toString("base64", first * MARK_BYTES, (first + count) * MARK_BYTES);
  }

  /** Returns the items of the page that starts at the position `first`. */
  page(first: number): EncodedChild[] {
    const items = this.#items.slice(first, first + PAGE_ITEMS_MAX);
    let bytes = 0;
    for (const [count, { fields, data }] of items.entries()) {
      bytes += Buffer.byteLength(fields) + Buffer.byteLength(data);
      if (count > 0 && bytes > PAGE_BYTES_MAX) return items.slice(0, count);
    }
    return items;
  }

  /** Most items differ from the previous one only in their data, and then share its fields to save memory. */
  #add(item: EncodedChild): void {
    const previous = this.#items.at(-1);
    this.#items.push(previous?.fields === item.fields ? { ...previous, data: item.data } : item);
  }
}

export function checkListSize(size: number): void {
  if (size <= ITEMS_MAX) return;
  throw refusal("too_many_steps", "ctx.call takes at most 1,000,000 children. Split the list, or give each child several items");
}

/** An item's mark is the fingerprint of its identity. That of a repeated item also covers the number of equal items before it. */
function marksOf(identities: string[]): Buffer {
  const marks = Buffer.alloc(identities.length * MARK_BYTES);
  const counts = new Map<string, number>();
  for (const [position, identity] of identities.entries()) {
    const earlier = counts.get(identity) ?? 0;
    counts.set(identity, earlier + 1);
    const mark = earlier === 0 ? identity : fingerprint([identity, earlier], "a child");
    marks.write(mark, position * MARK_BYTES, MARK_BYTES, "base64url");
  }
  return marks;
}

function digestOf(marks: Buffer): string {
  let sum = 0n;
  for (let offset = 0; offset < marks.length; offset += MARK_BYTES) sum += marks.readBigUInt64BE(offset);
  return BigInt.asUintN(64, sum).toString(16);
}
