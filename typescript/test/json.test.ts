import assert from "node:assert/strict";
import { test } from "node:test";
import { decode, encode } from "../src/json.ts";

const write = (value: unknown) => encode(value, "the data", { blobField: "$blob" });

test("ordinary values are written as JSON.stringify writes them", () => {
  class Order {
    id = 7;
  }
  const value = { text: 'ü"\n😀\0', list: [1, -1.5, 1e-7, null, true], date: new Date(0), order: new Order(), left: undefined };
  assert.equal(write(value), JSON.stringify(value));
});

test("numbers keep their value and their kind", () => {
  const numbers = [2n ** 53n + 1n, -(2n ** 63n), 2n ** 64n - 1n, 2 ** 53 - 1, 2 ** 53, 2 ** 60, -1e300, 0.1234567890123456];
  assert.deepEqual(decode(write(numbers)), numbers);
  assert.deepEqual(decode('["9007199254740993", 9007199254740994.0]'), ["9007199254740993", 9007199254740994]);
});

test("a field named __proto__ stays data", () => {
  const text = '{"__proto__":{"id":9007199254740993}}';
  assert.equal(write(decode(text)), text);
});

const cycle: unknown[] = [];
cycle.push(cycle);
for (const [value, message] of [
  [{ a: ["😀".slice(0, 1)] }, /^the data at \/a\/0 has half of a surrogate pair.*toWellFormed/],
  [{ "\ud83d": 1 }, /half of a surrogate pair/],
  [{ a: Number.NaN }, /at \/a is NaN/],
  [[undefined], /at \/0 is undefined/],
  [new Array(1), /at \/0 is undefined/],
  [{ a: () => 1 }, /is a function/],
  [new Map([[1, 2]]), /has the type Map/],
  [{ a: new Error("lost") }, /has the type Error/],
  [{ a: Promise.resolve() }, /Await it/],
  [Buffer.from("a"), /uploadBlob/],
  [new Date("never"), /invalid Date/],
  [2n ** 64n, /more than 64 bits/],
  [cycle, /contains itself/],
] as const) {
  test(`a value is refused with ${message}`, () => assert.throws(() => write(value), { name: "NotJsonError", message }));
}
