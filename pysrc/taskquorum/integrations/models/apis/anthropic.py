"""Anthropic's Messages API, also on Google's Vertex."""

from __future__ import annotations

from typing import Final

from taskquorum.integrations.models.apis.api import Api


class Messages(Api):
    path = r"/v1/messages|:(?:streamR|r)awPredict"
    other_paths = "/v1/messages/batches"
    usage_format = ("anthropic", "default")
    counting_path = "/count_tokens"
    counted_fields = ("model", "messages", "system", "tools", "tool_choice", "thinking", "output_config")
    has_early_usage = True


APIS: Final = (Messages(),)
