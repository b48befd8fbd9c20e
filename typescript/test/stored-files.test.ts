// Tests that a file which an earlier release has stored in a conversation still reaches the model.

import assert from "node:assert/strict";
import { test } from "node:test";
import { converted, type Format } from "../src/turns/memory.ts";

const asItIs = { ofPrompt: (content: unknown[]) => content } as Format;

for (const [name, bytes] of Object.entries({ "a code page": [0x4d, 0xfc], "UTF-8 with a mark": [0xef, 0xbb, 0xbf, 0x4d] })) {
  test(`a stored file in ${name} keeps its bytes`, () => {
    const file = { data: Uint8Array.from(bytes), mediaType: "text/csv", filename: "a.csv" };
    assert.deepEqual(converted({ id: "1", role: "user", parts: [{ type: "file", ...file }] }, asItIs), [file]);
  });
}
