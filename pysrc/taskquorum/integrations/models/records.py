"""Describes a model call's request, its token usage and the result that is recorded for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

BYTES_PER_TOKEN: Final = 3
"""The bytes per token that cost estimates assume. Text usually has about four, so this value overestimates the tokens."""
ATTACHMENT_TOKENS: Final = 1_600
"""The number of tokens that cost estimates assume for an image or another file, regardless of its size."""
_DEPTH_MAX: Final = 40


@dataclass(frozen=True, slots=True)
class ModelRequest:
    """The parts of a request from which its cost is estimated.

    Attributes:
        model: The name of the model, such as `"gpt-4o"`.
        content: Everything that is sent to the model, such as messages and tool definitions, as plain data, dataclasses or
            Pydantic models. It also identifies the call in a replay. It is recorded only with `record_inputs`.
        provider: The provider's id in genai-prices, such as `"openai"`. Without it, the provider is inferred from the model.
        max_output_tokens: The request's limit on generated tokens, if it has one.
        base_url: The URL of the provider's API. If genai-prices knows the URL, it takes precedence over `provider`.
        operation: The value of the span attribute `gen_ai.operation.name`.
        describe: Returns a more readable form of `content`, which `record_inputs` then records instead.
        identify: Returns everything that decides the response, if `content` is only a part of it. A rerun compares its digest.
        has_provider_tools: Whether the provider may run tools for the request. A rerun then never sends it.
    """

    model: str
    content: Any
    provider: str | None = None
    max_output_tokens: int | None = None
    base_url: str | None = None
    operation: str = "chat"
    describe: Callable[[], Any] | None = None
    identify: Callable[[], Any] | None = None
    has_provider_tools: bool = False

    def estimate_input_tokens(self) -> int:
        """Returns a rough count of the tokens in `content`."""
        return _size(self.content, 0) // BYTES_PER_TOKEN + 1


@dataclass(frozen=True, slots=True)
class Usage:
    """The tokens that a provider has reported for one call.

    Attributes:
        input_tokens: All input tokens, including those that were read from the cache or written to it.
        output_tokens: All generated tokens, including reasoning tokens.
        cache_read_tokens: The input tokens that were read from the provider's cache.
        cache_write_tokens: The input tokens that were written to the provider's cache.
        details: Further counts that have a price of their own, by their names in genai-prices, such as `input_audio_tokens`.
        service_tier: The provider's service tier, such as `"flex"`, which can have prices of its own.
        speed: The provider's speed setting, such as `"fast"`, which can have prices of its own.
    """

    input_tokens: int = 0
    output_tokens: int = 0
    cache_read_tokens: int = 0
    cache_write_tokens: int = 0
    details: Mapping[str, int] | None = None
    service_tier: str | None = None
    speed: str | None = None


@dataclass(frozen=True, slots=True)
class ModelResult:
    """The outcome of a model call, which is recorded as the result of its step.

    Attributes:
        response: The assembled response as JSON data.
        usage: The reported tokens. With None, the call is charged its estimate.
        model: The model that the response names. It defaults to the requested model.
        duration_ms: The duration of the call. `ModelCalls` sets it.
        request_id: The id that the provider gave the request in a response header.
        request: The request by which the usage is priced, if a fallback has sent it to another model. It is not recorded.
        headers: The headers of the response, if the caller can read them.
    """

    response: Any
    usage: Usage | None = None
    model: str | None = None
    duration_ms: int = 0
    request_id: str | None = None
    request: ModelRequest | None = None
    headers: Mapping[str, str] | None = None


def _size(value: Any, depth: int) -> int:
    """Returns roughly how many bytes of text the model receives for a value."""
    if isinstance(value, str):
        is_encoded_file = len(value) > ATTACHMENT_TOKENS * BYTES_PER_TOKEN and _is_base64(value)
        return ATTACHMENT_TOKENS * BYTES_PER_TOKEN if is_encoded_file else len(value.encode(errors="replace")) + 1
    if isinstance(value, bytes | bytearray):
        return ATTACHMENT_TOKENS * BYTES_PER_TOKEN
    if value is None or depth > _DEPTH_MAX:
        return 0
    if isinstance(value, Mapping):
        return sum(len(str(name)) + _size(one, depth + 1) for name, one in value.items() if one is not None)
    if isinstance(value, list | tuple):
        return sum(_size(one, depth + 1) for one in value)
    kind = type(value)
    names = getattr(kind, "__dataclass_fields__", None) or getattr(kind, "__pydantic_fields__", None)
    return sum(_size(getattr(value, name, None), depth + 1) for name in names) if names else BYTES_PER_TOKEN


def _is_base64(text: str) -> bool:
    start = text[:1_000]
    if start.startswith("data:"):
        return ";base64," in start
    return start.isascii() and start.replace("+", "").replace("/", "").isalnum() and len(set(start)) > 16
