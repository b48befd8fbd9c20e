// Tests which items of an assignment's `effects_in_doubt` make a call need a decision.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestEnvironment } from "../src/testing/index.ts";
import { MemoryTask } from "../src/testing/task.ts";

/** The CRC-32 of the keys "123456789" and "é". */
const KEY_MARKS = [0xcbf43926, 0x0e048d3e];

for (const [name, key, status] of [
  ["email", 123456789, "input_required"],
  ["email", "é", "input_required"],
  ["email", "other", "completed"],
  ["pay", "é", "completed"],
] as const) {
  test(`with key_marks for "email", the effect "${name}" with the key ${key} leaves the task ${status}`, async (t) => {
    const { assign } = MemoryTask.prototype;
    t.mock.method(MemoryTask.prototype, "assign", function (this: MemoryTask) {
      return { ...assign.call(this), effects_in_doubt: [{ name: "email", key_marks: KEY_MARKS }] };
    });
    const task = await new TestEnvironment().task("job", (ctx) => ctx.effect(name, () => null, { key })).run("job");
    assert.equal(task.status, status);
  });
}
