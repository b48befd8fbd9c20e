"""Estimates an upper bound for a request's input tokens, and finds the field that limits its output tokens."""

from __future__ import annotations

import binascii
import contextlib
import re
import string
import zlib
from dataclasses import dataclass
from typing import Any, Final

from taskquorum.integrations.models.apis import google
from taskquorum.integrations.models.apis.api import number_at
from taskquorum.integrations.models.endpoints import Json, count
from taskquorum.integrations.models.records import ATTACHMENT_TOKENS, BYTES_PER_TOKEN, ModelRequest, Usage

PAGE_TOKENS: Final = 3_000
"""The tokens that are assumed for one page of a PDF, if the provider cannot count them."""
OUTPUT_TOKENS_MAX: Final = 128_000
"""The most output that is assumed for a model that `_OUTPUT_MAXIMA` does not list."""

_OUTPUT_MAXIMA: Final = (
    (r"gpt-3\.5|gpt-4-turbo|gpt-4o-2024-05-13", 4_096),
    (r"gpt-4o|gpt-[\d.]*-?chat|gpt-audio", 16_384),
    (r"gpt-4\.1", 32_768),
    (r"gpt-5-pro", 272_000),
    (r"gpt-[56]", 128_000),
    (r"(?:^|/)o[134]\b", 100_000),
    (r"gemini-(?:2\.5|3)", 65_536),
)
_REFERENCES: Final = frozenset({"file_id", "file_url", "previous_response_id", "previous_interaction_id", "conversation"})
_DENSE: Final = (string.digits + string.punctuation).encode()
_UNPACKED_BYTES_MAX: Final = 16 << 20


def output_maximum(model: str) -> int | None:
    return next((tokens for pattern, tokens in _OUTPUT_MAXIMA if re.search(pattern, model)), None)


def with_output_limit(body: Json, path: tuple[str, ...], tokens: int) -> Json:
    name, *inner = path
    return body | {name: {**(body.get(name) or {}), inner[0]: tokens} if inner else tokens}


def choices_of(body: Json) -> int:
    """Returns the number of responses that a request generates. The limit on output applies to each of them."""
    prompts = body.get("prompt")
    batch = len(prompts) if isinstance(prompts, list) and prompts and not isinstance(prompts[0], int) else 1
    candidates = (number_at(body, config, name) for config in google.CONFIGS for name in ("candidateCount", "candidate_count"))
    return batch * max(1, count(body, "n"), count(body, "best_of"), *candidates)


@dataclass
class Input:
    """The input of one request."""

    tokens: int = 0
    needs_counting: bool = False
    """True if the request has a document, or refers to content that the provider holds."""
    cache: str = ""
    """The lifetime of the cache entries that the request may write, such as `5m`. Writing costs more than plain input."""
    tier: str | None = None
    speed: str | None = None

    @classmethod
    def of(cls, content: Any) -> Input:
        settings = content if isinstance(content, dict) else {}
        tier, speed = (one if isinstance(one := settings.get(name), str) else None for name in ("service_tier", "speed"))
        found = cls(ModelRequest("", content).estimate_input_tokens(), tier=tier, speed=speed)
        found._visit(content, 0)
        return found

    def usage(self, output_tokens: int) -> Usage:
        details = {"cache_write_1h_tokens": self.tokens} if self.cache == "1h" else None
        return Usage(self.tokens, output_tokens, 0, self.tokens if self.cache else 0, details, self.tier, self.speed)

    def _visit(self, value: Any, depth: int) -> None:
        if isinstance(value, str):
            self._visit_text(value)
        elif isinstance(value, dict | list | tuple) and depth < 40:
            if isinstance(value, dict):
                self.needs_counting |= any(isinstance(value.get(name), str) for name in _REFERENCES.intersection(value))
                self.needs_counting |= value.get("type") in ("document", "item_reference") or (
                    not depth and "conversation" in value
                )
                if isinstance(control := value.get("cache_control"), dict) and self.cache != "1h":
                    self.cache = str(control.get("ttl", "5m"))
                if value.get("type") in ("image_url", "input_image", "image") and "'http" in f"{value!s:.200}":
                    self.tokens += ATTACHMENT_TOKENS
            for one in value.values() if isinstance(value, dict) else value:
                self._visit(one, depth + 1)

    def _visit_text(self, text: str) -> None:
        if text.startswith(("JVBERi", "data:application/pdf;")):  # The former is "%PDF" in base64.
            self.needs_counting = True
            with contextlib.suppress(ValueError):
                self.tokens += PAGE_TOKENS * _pages(binascii.a2b_base64(text.rpartition(",")[2]))
        elif len(text) < 1_000 or (not text.startswith("data:") and not text[:1_000].replace("+", "").replace("/", "").isalnum()):
            raw = text.encode(errors="replace")  # Digits and punctuation take about twice as many tokens as letters.
            self.tokens += (len(raw) - len(raw.translate(None, _DENSE))) // BYTES_PER_TOKEN


def _pages(pdf: bytes) -> int:
    """Counts the pages of a PDF, including those whose objects are in compressed streams."""
    parts = [pdf]
    room = _UNPACKED_BYTES_MAX
    for found in re.finditer(rb"/ObjStm.{0,300}?stream\r?\n", pdf, re.DOTALL):
        if room <= 0:
            break
        packed = pdf[found.end() : pdf.find(b"endstream", found.end())]
        room -= len(packed)
        with contextlib.suppress(zlib.error):
            parts.append(zlib.decompressobj().decompress(packed, max(1, room)))
            room -= len(parts[-1])
    return sum(len(re.findall(rb"/Type\s*/Page\b", part)) for part in parts) or 1 + len(pdf) // 50_000


def chosen_limit(model: str, limit: int | None) -> int | None:
    """Returns a limit on output, or None if it is the model's maximum, which libraries fill in where the API requires one."""
    maxima = (32_000, 64_000, 128_000) if "claude" in model else (output_maximum(model),)
    return None if not limit or limit in maxima else limit
