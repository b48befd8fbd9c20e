// Starts the page, and lays it out. React sets every string as text, so nothing that a user or a model writes becomes HTML.

import { useChat } from "@ai-sdk/react";
import { generateId } from "ai";
import { type ReactNode, useState, useSyncExternalStore } from "react";
import { createRoot } from "react-dom/client";
import { textOf } from "../protocol.ts";
import { IconButton } from "./buttons.tsx";
import { Composer } from "./composer.tsx";
import { Conversation } from "./conversation.ts";
import { KillBar } from "./kill-bar.tsx";
import { Sidebar } from "./sidebar.tsx";
import { Thread } from "./thread.tsx";
import "./style.css";

function Page({ conversation }: { conversation: Conversation }): ReactNode {
  const { id, messages } = useChat({ chat: conversation.chat });
  const state = useSyncExternalStore(conversation.subscribe, () => conversation.state);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const stored = state.account?.conversations ?? [];
  const listed = stored.find((other) => other.id === id);
  const title = listed?.title || (messages[0] && textOf(messages[0])) || "New conversation";
  const isJustStarted = !listed && messages.length > 0;
  const conversations = isJustStarted ? [{ id, title }, ...stored] : stored;
  return (
    <div className="page" data-menu-open={isMenuOpen}>
      <Sidebar account={state.account} conversations={conversations} currentId={id} />
      <button type="button" className="backdrop" aria-label="Close the menu" onClick={() => setMenuOpen(false)} />
      <main>
        <header>
          <IconButton icon="menu" label="Menu" className="menu" onPress={() => setMenuOpen(true)} />
          <h1>{title}</h1>
        </header>
        {state.account?.canKill && (
          <KillBar key={state.phase} isReplying={state.phase === "replying"} onError={conversation.showError} />
        )}
        <Thread conversation={conversation} state={state} messages={messages} />
        <Composer conversation={conversation} state={state} />
      </main>
    </div>
  );
}

const chatId = new URLSearchParams(location.search).get("chat") || generateId();
history.replaceState(null, "", `?chat=${encodeURIComponent(chatId)}`);
const conversation = new Conversation(chatId);
void conversation.follow();
createRoot(document.body.appendChild(document.createElement("div"))).render(<Page conversation={conversation} />);
