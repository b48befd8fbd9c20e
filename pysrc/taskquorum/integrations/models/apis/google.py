"""Gemini's two APIs."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.integrations.models.apis.api import Api, FieldPath, objects
from taskquorum.integrations.models.endpoints import Json, count

CONFIGS: Final = ("generationConfig", "generation_config")
_OLDER_NAMES: Final = {
    "input": "prompt",
    "output": "candidates",
    "thought": "thoughts",
    "cached": "cachedContent",
    "tool_use": "toolUsePrompt",
}


class _Gemini(Api):
    usage_format = ("google", "default")
    has_early_usage = True
    needs_recording = True


class GenerateContent(_Gemini):
    path = r":(?:streamG|g)enerateContent"
    other_paths = r"/models/[^/]+:(?:embedContent|batchEmbedContents|batchGenerateContent|predict|predictLongRunning)"
    limit_fields = tuple((config, name) for config in CONFIGS for name in ("maxOutputTokens", "max_output_tokens"))

    def preferred_limit_fields(self, body: Json) -> list[FieldPath]:
        """All spellings mean the same, so the limit goes into the configuration that the request already has."""
        return [next((path for path in self.limit_fields if path[0] in body), self.limit_fields[0])]

    def usage_of(self, response: Json) -> Any:
        return response.get("usageMetadata")

    def searches(self, response: Json) -> int:
        groundings = objects([candidate.get("groundingMetadata") for candidate in objects(response.get("candidates"))])
        lists = [grounding.get("webSearchQueries") for grounding in groundings]
        return sum(bool(query) for queries in lists if isinstance(queries, list) for query in queries)


class Interactions(_Gemini):
    path = r"/v1\w*/(?:projects/[^/]+/locations/[^/]+/)?interactions"
    limit_fields = (("generation_config", "max_output_tokens"),)
    was_always_recorded = False

    def stop_reason(self, response: Json) -> str | None:
        status = response.get("status")
        return None if status in (None, "queued", "in_progress") else str(status)

    def usage_of(self, response: Json) -> Any:
        """Returns the usage under the names of `generateContent`, which genai-prices knows."""
        if not isinstance(usage := response.get("usage"), dict):
            return None
        renamed: Json = {}
        for name, older in _OLDER_NAMES.items():
            renamed[f"{older}TokenCount"] = count(usage, f"total_{name}_tokens")
            renamed[f"{older.removesuffix('dContent')}TokensDetails"] = [
                {"modality": str(part.get("modality")).upper(), "tokenCount": count(part, "tokens")}
                for part in objects(usage.get(f"{name}_tokens_by_modality"))
            ]
        return renamed

    def searches(self, response: Json) -> int:
        return _tool_uses(response).get("google_search", 0)

    def unpriced_tools(self, response: Json) -> list[str]:
        return [name for name, uses in _tool_uses(response).items() if uses and name != "google_search"]


def _tool_uses(response: Json) -> dict[str, int]:
    return {str(tool.get("type")): count(tool, "count") for tool in objects(response["usage"].get("grounding_tool_count"))}


GENERATE_CONTENT: Final = GenerateContent()
INTERACTIONS: Final = Interactions()
APIS: Final = (GENERATE_CONTENT, INTERACTIONS)
