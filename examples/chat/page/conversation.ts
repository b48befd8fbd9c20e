// Keeps the page equal to the stored conversation. One loop loads the messages, and then either follows the running reply or
// waits for the session's revision to change.

import { Chat } from "@ai-sdk/react";
import { DefaultChatTransport } from "ai";
import type { ChatMessages } from "taskquorum/chat";
import { type Account, type Message, textOf } from "../protocol.ts";
import { type Draft, isAmong, newDraft, partsOf, restored } from "./draft.ts";
import { describe, get, post } from "./http.ts";

const RETRY_MS = 1_000;

export interface State {
  phase: "loading" | "idle" | "replying";
  draft: Draft;
  /** The position of the earlier messages, or null if all are shown. */
  before: number | null;
  account?: Account;
  notice?: string;
  isOffline?: boolean;
}

export class Conversation {
  readonly chat: Chat<Message>;
  state: State = { phase: "loading", draft: newDraft(), before: null };
  readonly #api: string;
  readonly #listeners = new Set<() => void>();
  #round = new AbortController();
  /** This tab's latest request, until a load has shown whether the server stored it. */
  #sent?: { ended: Promise<void>; draft?: Draft };

  constructor(id: string) {
    const api = `/api/chat/${encodeURIComponent(id)}`;
    const transport = new DefaultChatTransport<Message>({
      // The session has the history, so only the newest message is sent.
      prepareSendMessagesRequest: ({ messages, trigger, messageId }) => ({
        api,
        body: { message: messages.at(-1), trigger, messageId, title: textOf(messages[0]) },
      }),
      prepareReconnectToStreamRequest: () => ({ api: `${api}/stream` }),
    });
    this.#api = api;
    this.chat = new Chat({ id, transport });
  }

  subscribe = (listener: () => void): (() => void) => {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  };

  update(changes: Partial<State>): void {
    this.state = { ...this.state, ...changes };
    for (const listener of this.#listeners) listener();
  }

  send(draft: Draft): void {
    this.#begin(this.chat.sendMessage({ id: draft.id, parts: partsOf(draft), messageId: draft.replaces }), draft);
    this.update({ draft: newDraft() });
  }

  regenerate(): void {
    this.#begin(this.chat.regenerate());
  }

  answer(id: string, approved: boolean): void {
    post(`${this.#api}/answer`, { id, approved }).catch(this.showError);
  }

  stop(): void {
    post(`${this.#api}/stop`, {}).catch(this.showError);
  }

  showError = (error: Error): void => this.update({ notice: describe(error) });

  async loadEarlier(): Promise<void> {
    const { before } = this.state;
    const page = await get<ChatMessages<Message>>(`${this.#api}?before=${before}`);
    if (this.state.before !== before) return;
    this.chat.messages = [...page.messages, ...this.chat.messages];
    this.update({ before: page.before });
  }

  async follow(): Promise<never> {
    // A browser has only six connections for a server, so a hidden tab stops waiting for changes.
    document.addEventListener("visibilitychange", () => this.#round.abort());
    while (true) {
      await untilVisible();
      this.#round = new AbortController();
      try {
        await this.#followOnce(this.#round.signal);
      } catch {
        if (this.#round.signal.aborted) continue;
        this.update({ isOffline: true });
        await pause();
      }
    }
  }

  #begin(ended: Promise<void>, draft?: Draft): void {
    this.#sent = { ended: ended.catch(this.showError), draft };
    this.#round.abort();
    this.update({ phase: "replying", notice: undefined });
  }

  async #followOnce(signal: AbortSignal): Promise<void> {
    await this.#sent?.ended;
    const page = await get<ChatMessages<Message>>(this.#api, signal);
    const account = await get<Account>("/api/account", signal);
    signal.throwIfAborted();
    this.#checkSent(page);
    this.#show(page);
    this.update({ account, isOffline: false, phase: page.current_turn ? "replying" : "idle" });
    if (page.current_turn) {
      await this.chat.resumeStream();
      if (this.chat.error) await pause();
      return;
    }
    let revision = page.revision;
    while (revision === page.revision) revision = await get<number>(`${this.#api}/revision?after=${revision}`, signal);
  }

  /** Reports a request that the server did not store, and puts its message back into the input. */
  #checkSent({ messages, current_turn }: ChatMessages<Message>): void {
    if (!this.#sent) return;
    const { draft } = this.#sent;
    this.#sent = undefined;
    const hasNewReply = current_turn !== null || messages.at(-1)?.id === this.chat.lastMessage?.id;
    const isStored = draft ? isAmong(draft, messages) : hasNewReply;
    if (isStored) return;
    if (this.chat.error) this.showError(this.chat.error);
    if (draft) this.update({ draft: restored(draft, this.state.draft) });
  }

  /** Shows the newest page. The messages that lead up to it stay, and so does a reply that is still streaming. */
  #show({ messages, before, current_turn }: ChatMessages<Message>): void {
    const shown = this.chat.messages;
    const start = shown.findIndex(({ id }) => id === messages[0]?.id);
    const earlier = shown.slice(0, Math.max(0, start));
    const isReplyStored = messages.some(({ id }) => id === current_turn);
    const streaming = isReplyStored ? [] : shown.filter(({ id }) => id === current_turn);
    this.chat.messages = [...earlier, ...messages, ...streaming];
    if (earlier.length === 0) this.update({ before });
  }
}

function pause(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, RETRY_MS));
}

async function untilVisible(): Promise<void> {
  if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}
