"""Collects the sources that a turn's code shows to the page, so that the stored reply keeps them."""

from __future__ import annotations

from typing import Any, Final

from taskquorum import Context
from taskquorum.agent.for_adapters import bookkeeping, has_step, noted
from taskquorum.integrations.chat.records import Json

_STEP: Final = "chat.sources"
_FIELDS: Final = {
    "source-url": (("sourceId", "url"), "title"),
    "source-document": (("sourceId", "mediaType", "title"), "filename"),
}
"""The required fields and the optional field that the page gets of each type."""


class Sources:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._kept: dict[str, Json] = {}
        self._unsaved: list[Json] = []
        """The sources that steps have emitted. A replay does not run those steps again."""

    def take(self, part: Any) -> None:
        """Notes a value that is emitted with the kind `ui`."""
        if (source := _source_of(part)) is None:
            return
        if self._ctx.step_position is None:
            self._keep([source])
        else:
            self._unsaved.append(source)

    async def save(self, key: str) -> None:
        """Records the new sources in a step. A turn without any makes no such step."""
        if self._ctx.step_position is not None:
            return
        if not self._unsaved and not has_step(self._ctx, _STEP, key):
            return
        unsaved = list(self._unsaved)

        @bookkeeping
        async def describe() -> list[Json]:
            return unsaved

        saved = await self._ctx.step(_STEP, describe, key=key, match=noted(None))
        self._keep(saved)
        self._unsaved = [source for source in self._unsaved if source not in saved]

    def parts(self) -> list[Json]:
        self._keep(self._unsaved)
        return list(self._kept.values())

    def _keep(self, sources: list[Json]) -> None:
        self._kept |= {f"{source['sourceId']} {source.get('url')}": source for source in sources}


def _source_of(part: Any) -> Json | None:
    if not isinstance(part, dict) or not isinstance(part.get("type"), str) or part["type"] not in _FIELDS:
        return None
    required, optional = _FIELDS[part["type"]]
    names = ["type", *required] if part.get(optional) is None else ["type", *required, optional]
    return {name: part[name] for name in names} if all(isinstance(part.get(name), str) for name in names) else None
