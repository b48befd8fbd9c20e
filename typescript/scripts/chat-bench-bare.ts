// The bare AI SDK in `make bench-chat`. Each connection sends messages as JSON, and gets a line for each token of the reply.

import { createServer } from "node:net";
import { openai } from "@ai-sdk/openai";
import { streamText } from "ai";

const model = openai.chat("gpt-4o-mini");

createServer({ allowHalfOpen: true }, (connection) => {
  let request = "";
  connection.on("data", (piece) => {
    request += piece;
  });
  connection.on("end", async () => {
    const { textStream } = streamText({ model, messages: JSON.parse(request), maxOutputTokens: 1000 });
    for await (const token of textStream) connection.write(`${token}\n`);
    connection.end();
  });
}).listen(process.argv[2]);
