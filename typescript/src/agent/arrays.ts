// Unpacks the NumPy arrays in a task's data, which a Python client sends as bytes (docs/guides/types.md).

import { isRecord } from "../json.ts";

const MEMBER = "$taskquorum.array";
const DATA_MEMBER = "$taskquorum.arrays";

type Reader = (view: DataView, offset: number) => number | boolean;
const READERS: Record<string, Reader> = {
  "|b1": (view, offset) => view.getUint8(offset) > 0,
  "|i1": (view, offset) => view.getInt8(offset),
  "|u1": (view, offset) => view.getUint8(offset),
  "<i2": (view, offset) => view.getInt16(offset, true),
  "<u2": (view, offset) => view.getUint16(offset, true),
  "<i4": (view, offset) => view.getInt32(offset, true),
  "<u4": (view, offset) => view.getUint32(offset, true),
  "<i8": (view, offset) => Number(view.getBigInt64(offset, true)),
  "<u8": (view, offset) => Number(view.getBigUint64(offset, true)),
  "<f2": (view, offset) => view.getFloat16(offset, true),
  "<f4": (view, offset) => view.getFloat32(offset, true),
  "<f8": (view, offset) => view.getFloat64(offset, true),
};

/** Returns a task's data with nested arrays of numbers in place of its packed arrays. */
export function withArraysUnpacked(data: unknown): unknown {
  if (!isRecord(data) || !(DATA_MEMBER in data)) return data;
  const { [DATA_MEMBER]: held, ...fields } = data;
  return unpacked(held === true ? fields : held);
}

function unpacked(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(unpacked);
  if (!isRecord(value) || Object.getPrototypeOf(value) !== Object.prototype) return value;
  const type = String(value[MEMBER]);
  const read = READERS[type];
  if (read === undefined) return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, unpacked(item)]));
  const bytes = Buffer.from(String(value.data), "base64");
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const itemBytes = Number(type.at(-1));
  let position = 0;
  const nested = ([length, ...inner]: number[]): unknown =>
    length === undefined ? read(view, itemBytes * position++) : Array.from({ length }, () => nested(inner));
  return nested(value.shape as number[]);
}
