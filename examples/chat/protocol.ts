// The types, limits and texts that the web server and the page share.

import type { UIMessage } from "ai";

export const TEXT_CHARACTERS_MAX = 4_000;
export const FILE_MEGABYTES_MAX = 4;

export const ENDINGS = {
  stopped: "Stopped.",
  failed: "The reply could not be completed.",
  refused: "The assistant could not accept this message.",
  budget_exhausted: "Not enough of this month's allowance is left for this reply.",
};

export interface Money {
  millionths: number;
  currency: string;
}

export type Message = UIMessage<{ ended?: keyof typeof ENDINGS; waiting?: string | null; cost?: Money; lost?: Money }>;

export interface Account {
  conversations: { id: string; title: string }[];
  left: Money;
  limit: Money;
  canKill: boolean;
}

export function textOf(message: Message): string {
  return message.parts.map((part) => (part.type === "text" ? part.text : "")).join("");
}
