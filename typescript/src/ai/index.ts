// Makes the model calls and the tools of the AI SDK, version 7, durable. It needs the package `ai`.

export type { TurnOptions } from "../turns/draft.ts";
export type { ChatData, ChatMessage } from "../turns/records.ts";
export type { ApprovalOptions } from "./approvals.ts";
export { type ChatTurnOptions, chatTurn } from "./chat.ts";
export type { Price, PriceList, RequestOptions } from "./costs.ts";
export { durableEmbeddingModel, type EmbeddingOptions } from "./embeddings.ts";
export { durableModel, type ModelOptions } from "./model.ts";
export { durableTools, type ToolEffect, type ToolOptions, type ToolSetOptions } from "./tools.ts";
