// The input for a new or an edited message.

import { convertFileListToFileUIParts } from "ai";
import { type KeyboardEvent, type ReactNode, useEffect, useRef } from "react";
import { FILE_MEGABYTES_MAX, TEXT_CHARACTERS_MAX } from "../protocol.ts";
import { IconButton } from "./buttons.tsx";
import type { Conversation, State } from "./conversation.ts";
import { type Draft, isEmpty, newDraft } from "./draft.ts";

const FILE_TYPES = ["image/png", "image/jpeg", "image/webp", "application/pdf"];

export function Composer({ conversation, state }: { conversation: Conversation; state: State }): ReactNode {
  const { draft, phase } = state;
  const input = useRef<HTMLTextAreaElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  const canSend = phase === "idle" && !isEmpty(draft);

  useEffect(() => {
    if (draft.replaces) input.current?.focus();
  }, [draft.replaces]);

  function change(fields: Partial<Draft>): void {
    conversation.update({ draft: newDraft({ ...conversation.state.draft, ...fields }), notice: undefined });
  }

  async function attach(field: HTMLInputElement): Promise<void> {
    if (!field.files?.length) return;
    const { type, size } = field.files[0];
    const isAllowed = FILE_TYPES.includes(type) && size <= FILE_MEGABYTES_MAX << 20;
    if (isAllowed) {
      const [file] = await convertFileListToFileUIParts(field.files);
      change({ file });
    } else {
      conversation.update({ notice: `Attach a photo or a PDF of up to ${FILE_MEGABYTES_MAX} MB.` });
    }
    field.value = "";
  }

  function sendOnEnter(event: KeyboardEvent): void {
    const isPlainEnter = event.key === "Enter" && !event.shiftKey && !event.nativeEvent.isComposing;
    if (!isPlainEnter) return;
    event.preventDefault();
    if (canSend) conversation.send(draft);
  }

  return (
    <div className="composer">
      <output>{state.isOffline ? "Reconnecting…" : state.notice}</output>
      {draft.replaces && (
        <div className="chip">
          <span>Editing removes all later messages.</span>
          <IconButton icon="close" label="Cancel editing" onPress={() => conversation.update({ draft: newDraft() })} />
        </div>
      )}
      {draft.file && (
        <div className="chip">
          <span>{draft.file.filename}</span>
          <IconButton icon="close" label="Remove the file" onPress={() => change({ file: undefined })} />
        </div>
      )}
      <div className="field">
        <input ref={picker} type="file" accept={FILE_TYPES.join()} hidden onChange={(event) => attach(event.target)} />
        <IconButton icon="attach" label="Attach a file" onPress={() => picker.current?.click()} />
        <textarea
          ref={input}
          aria-label="Message"
          placeholder="Write a message"
          rows={1}
          maxLength={TEXT_CHARACTERS_MAX}
          value={draft.text}
          onChange={(event) => change({ text: event.target.value })}
          onKeyDown={sendOnEnter}
        />
        {phase === "replying" ? (
          <IconButton key="stop" icon="stop" label="Stop" className="primary stop" onPress={() => conversation.stop()} />
        ) : (
          <IconButton
            key="send"
            icon="send"
            label="Send"
            className="primary"
            disabled={!canSend}
            onPress={() => conversation.send(draft)}
          />
        )}
      </div>
    </div>
  );
}
