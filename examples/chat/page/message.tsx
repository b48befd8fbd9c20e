// Shows one message with its cost and its actions.

import { isToolUIPart } from "ai";
import type { ReactNode } from "react";
import { ENDINGS, type Message } from "../protocol.ts";
import { Attachment } from "./attachment.tsx";
import { IconButton } from "./buttons.tsx";
import type { Conversation } from "./conversation.ts";
import { editOf } from "./draft.ts";
import { formatMoney } from "./money.ts";
import { ToolCall } from "./tool-call.tsx";

interface Props {
  conversation: Conversation;
  message: Message;
  isIdle: boolean;
  isNewest: boolean;
}

export function MessageView({ conversation, message, isIdle, isNewest }: Props): ReactNode {
  const { ended, cost, lost } = message.metadata ?? {};
  const isOwn = message.role === "user";
  const wasInterrupted = !ended && lost !== undefined && lost.millionths > 0;
  const canRegenerate = !isOwn && isNewest && isIdle;

  function show(part: Message["parts"][number], position: number): ReactNode {
    if (part.type === "text") return part.text && <p key={position}>{part.text}</p>;
    if (part.type === "file") return <Attachment key={position} file={part} />;
    if (!isToolUIPart(part)) return null;
    return (
      <ToolCall
        key={position}
        call={part}
        hasEnded={Boolean(ended)}
        onAnswer={(id, approved) => conversation.answer(id, approved)}
      />
    );
  }

  return (
    <article className={message.role}>
      <div className="parts">
        {message.parts.map(show)}
        {ended && <p className="ending">{ENDINGS[ended]}</p>}
      </div>
      <footer>
        {cost && (
          <span className="cost" title="The cost of this reply">
            {formatMoney(cost)}
          </span>
        )}
        {wasInterrupted && (
          <span className="cost-note">
            includes {formatMoney(lost)} for the interrupted request. Its bill is unknown, so it counts at its maximum.
          </span>
        )}
        {isOwn && (
          <IconButton
            icon="edit"
            label="Edit"
            disabled={!isIdle}
            onPress={() => conversation.update({ draft: editOf(message) })}
          />
        )}
        {canRegenerate && <IconButton icon="regenerate" label="Regenerate" onPress={() => conversation.regenerate()} />}
      </footer>
    </article>
  );
}
