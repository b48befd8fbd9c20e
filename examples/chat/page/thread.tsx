// Shows the conversation's messages, or suggestions if it has none.

import { type ReactNode, useEffect, useRef } from "react";
import type { Message } from "../protocol.ts";
import { Button } from "./buttons.tsx";
import type { Conversation, State } from "./conversation.ts";
import { newDraft } from "./draft.ts";
import { MessageView } from "./message.tsx";

const SUGGESTIONS = ["Order 42 arrived broken. Please refund it.", "Where is order 7?", "How do returns work?"];
const WAITS: Record<string, string> = { question: "Waiting for your approval", agent: "Waiting for an agent" };

interface Props {
  conversation: Conversation;
  state: State;
  messages: Message[];
}

export function Thread({ conversation, state, messages }: Props): ReactNode {
  const scroller = useRef<HTMLDivElement>(null);
  const isIdle = state.phase === "idle";
  const isReplying = state.phase === "replying";
  const newest = messages.at(-1);

  useEffect(() => {
    if (isReplying) scroller.current?.scrollTo({ top: 0 });
  }, [isReplying]);

  if (isIdle && !newest) {
    return (
      <div className="welcome">
        <h2>How can we help?</h2>
        <p>Ask about an order, a return or a refund.</p>
        {SUGGESTIONS.map((text) => (
          <Button key={text} onPress={() => conversation.send(newDraft({ text }))}>
            {text}
          </Button>
        ))}
      </div>
    );
  }
  return (
    <div className="scroller" ref={scroller}>
      <div className="thread" role="log" aria-busy={!isIdle}>
        {state.before !== null && (
          <Button className="earlier" onPress={() => conversation.loadEarlier().catch(conversation.showError)}>
            Show earlier messages
          </Button>
        )}
        {messages.map((message) => (
          <MessageView
            key={message.id}
            conversation={conversation}
            message={message}
            isIdle={isIdle}
            isNewest={message === newest}
          />
        ))}
        {isReplying && <div className="activity">{WAITS[newest?.metadata?.waiting ?? ""] ?? "Replying"}</div>}
      </div>
    </div>
  );
}
