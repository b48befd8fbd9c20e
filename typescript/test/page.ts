// A chat page without a browser. It is the AI SDK class that `useChat` uses internally.

import * as ai from "ai";

export class Page extends ai.AbstractChat<ai.UIMessage> {
  constructor(fetch: typeof globalThis.fetch) {
    const state: ai.ChatState<ai.UIMessage> = {
      status: "ready",
      error: undefined,
      messages: [],
      pushMessage: (message) => state.messages.push(structuredClone(message)),
      popMessage: () => state.messages.pop(),
      replaceMessage: (at, message) => state.messages.splice(at, 1, structuredClone(message)),
      snapshot: (value) => structuredClone(value),
    };
    super({ state, transport: new ai.DefaultChatTransport({ fetch }) });
  }

  get parts() {
    return this.messages.findLast(({ role }) => role === "assistant")?.parts ?? [];
  }

  get shown(): string[] {
    return this.parts.flatMap((part) => {
      if (part.type === "step-start") return [];
      if (ai.isToolUIPart(part)) return `${ai.getToolName(part)} ${part.state}`;
      return "text" in part ? part.text : `${part.type}${"data" in part ? ` ${JSON.stringify(part.data)}` : ""}`;
    });
  }

  get questionId(): string | undefined {
    for (const part of this.parts) {
      if (ai.isToolUIPart(part) && part.state === "approval-requested") return part.approval.id;
      if (part.type === "data-question") return part.id;
    }
    return undefined;
  }
}
