"""Starts handlers: the tasks that are told of failures, questions and budget requests (docs/guides/handlers.md)."""
