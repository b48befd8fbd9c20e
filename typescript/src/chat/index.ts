// Connects tasks to a page that uses `useChat` from the AI SDK, version 7.

export { type ChatMessages, chatMessages } from "./messages.ts";
export { answerChat, type ChatOptions, chatResponse } from "./streams.ts";
export { type SubmitChatOptions, submitChat } from "./submitting.ts";
