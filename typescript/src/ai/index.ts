// Makes the model calls and the tools of the AI SDK, version 7, durable. It needs the package `ai`.

export { durableModel, type ModelOptions, type Price } from "./model.ts";
export { durableTools, type ToolOptions } from "./tools.ts";
