// Shows a tool call with its outcome, or with the buttons that approve it.

import { type DynamicToolUIPart, getToolName, type ToolUIPart } from "ai";
import type { ReactNode } from "react";
import { Button } from "./buttons.tsx";
import { Icon } from "./icon.tsx";

interface Props {
  call: ToolUIPart | DynamicToolUIPart;
  hasEnded: boolean;
  onAnswer: (id: string, approved: boolean) => void;
}

function outcomeOf(call: Props["call"], hasEnded: boolean): string {
  if (call.state === "approval-requested") return "This needs your approval.";
  if (call.state === "output-available") return String(call.output);
  if (call.state === "output-denied") return "Not approved.";
  const isInterrupted = call.state === "output-error" || hasEnded;
  return isInterrupted ? "The outcome is unknown." : "In progress…";
}

export function ToolCall({ call, hasEnded, onAnswer }: Props): ReactNode {
  const isRefund = getToolName(call) === "refund";
  const order = (call.input as { order?: unknown } | null)?.order ?? "";
  return (
    <div className="tool" data-state={call.state}>
      <Icon name={isRefund ? "card" : "parcel"} />
      <div className="summary">
        <strong>{`${isRefund ? "Refund" : "Track"} order ${order}`}</strong>
        <p>{outcomeOf(call, hasEnded)}</p>
      </div>
      {call.state === "approval-requested" && (
        <div className="choices">
          <Button onPress={() => onAnswer(call.approval.id, false)}>Decline</Button>
          <Button className="primary" onPress={() => onAnswer(call.approval.id, true)}>
            Approve
          </Button>
        </div>
      )}
    </div>
  );
}
