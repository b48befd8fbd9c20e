"""Sessions: named sequences of tasks, each with a state and a list of items (docs/guides/conversations.md)."""
