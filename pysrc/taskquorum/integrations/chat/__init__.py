"""The rules of a chat turn, which all adapters share (docs/reference/chat.md). typescript/src/turns has the same rules."""
