#!/usr/bin/env node
// A task in Node.js: finds the most frequent words of a text. The schema makes it a tool for MCP clients.
//
//     cd examples/programs
//     taskquorum exec --task-type word_count --schema word_count.schema.json -- ./word_count.mjs
//     echo '{"task_type": "word_count", "task_data": {"text": "to be or not to be"}}' | taskquorum submit - --wait
import { readFileSync, writeFileSync } from "node:fs";

const { text, top = 3 } = JSON.parse(readFileSync(process.env.TASKQUORUM_DATA, "utf8")) ?? {};
if (typeof text !== "string") {
  console.error('The data must be an object such as {"text": "some words"}.');
  process.exit(65); // A retry would fail in the same way.
}

const counts = new Map();
for (const word of text.toLowerCase().match(/\p{L}+/gu) ?? []) {
  counts.set(word, (counts.get(word) ?? 0) + 1);
}
console.log(`Found ${counts.size} different words.`); // Clients that follow the task see this line at once.

const mostFrequent = [...counts].sort((a, b) => b[1] - a[1]).slice(0, top);
writeFileSync(process.env.TASKQUORUM_RESULT, JSON.stringify(Object.fromEntries(mostFrequent)));
