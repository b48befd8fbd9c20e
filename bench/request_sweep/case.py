"""Defines a case of the sweep, which is one way of making a request large."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

Error = Literal["", "start", "end"]
"""The position of the invalid item in a request, or "" for a valid request."""

# Requests are built with these placeholders, which the sweep replaces with real objects from its cluster.
RUNNING_TASK: Final = "11111111-1111-4111-8111-111111111111"
FINISHED_TASK: Final = "22222222-2222-4222-8222-222222222222"
AGENT_EPOCH: Final = 987_654_321
AGENT: Final = "sweep"


@dataclass(frozen=True)
class Case:
    """A request that `build` makes for any number of items."""

    name: str
    method: str
    path: str
    build: Callable[[int, Error], bytes]
    largest: int
    """The number of items in the largest request that the stated limits allow."""
    build_beyond: Callable[[Error, int], bytes] | None = None
    """Makes a request with up to that many items in a single field. The default is `build` with ten times `largest`."""
    has_length_limit: bool = False
    """Whether the OpenAPI document limits the number of items in the field that this case fills."""
    items_in_ci: int = 0
    """A smaller size for the short form of the sweep, if each item is itself large."""
    template: Callable[[int], bytes] | None = None
    """Makes the template `sweep`, which is stored before a request with that many items."""
    content_type: str = "application/json"
    refusal: str = ""
    """The expected error code, for a case that measures the cost of a rejection even without an invalid item."""

    def beyond(self, error: Error) -> bytes:
        return self.build_beyond(error, sys.maxsize) if self.build_beyond else self.build(10 * self.largest, error)


def joined(items: list[bytes], error: Error, wrong: bytes = b"false") -> bytes:
    """Joins items with commas, after replacing the first or the last item with an invalid one as `error` specifies."""
    if error and items:
        items[0 if error == "start" else -1] = wrong
    return b",".join(items)
