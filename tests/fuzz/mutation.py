"""Mutations of fuzz inputs that keep a JSON body valid, so that they reach the code behind the JSON decoder."""

import json
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

from tests.fuzz.inputs import SEPARATOR

EDGE_VALUES = (
    None, True, False, 0, 1, -1, 2, 255, 256, 65_536, 2**31, 2**32, 2**53 + 1, 2**63 - 1, 2**63, 2**64 - 1, 2**64, -(2**63),
    0.5, 1.0, -0.0, 1e-320, 1e18, 1e308, 10**400, "", " ", "a", "*", "/", "..", "\0", "\n", "é", "😀", "\ud800", "NaN", "1e999",
    "x" * 255, "é" * 255, "x" * 256, "0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59-23:59", "1969-12-31T23:59:59Z",
    [], {}, [None], [[]], {"": None},
)  # fmt: skip

Place = tuple[Any, Any]
"""A list or dict, and an index or key in it."""


class Mutator:
    """Mutates inputs, reusing parts of the seeds."""

    def __init__(self, seeds: Sequence[bytes], words: Sequence[bytes]) -> None:
        self._words = [*words, b"\0", b"\xff", b"-", b"9" * 20]
        members = {
            json.dumps([key if isinstance(key, str) else "a", parent[key]])
            for seed in seeds
            for parent, key in _places(_boxed(seed.partition(SEPARATOR)[2]))
        }
        self._members = sorted(members) or ['["a", 1]']

    def mutate(self, data: bytes, random: Random, mutate_bytes: Callable[[bytes], bytes] | None = None) -> bytes:
        """Returns a changed input. `mutate_bytes` is libFuzzer's own mutator, where there is one."""
        change = mutate_bytes or (lambda part: self._mutate_bytes(part, random))
        head, separator, body = data.partition(SEPARATOR)
        if not separator or random.random() < 0.1:
            return change(data)
        if b" " in head and (not body or random.random() < 0.25):  # A head of several words has parameters.
            return change(head) + separator + body
        box = _boxed(body)
        if not box or random.random() < 0.2:
            return head + separator + change(body)
        self._mutate_json(random.choice(list(_places(box))), random, change)
        return head + separator + (json.dumps(box[0]).encode() if box else b"")

    def _mutate_json(self, place: Place, random: Random, change: Callable[[bytes], bytes]) -> None:
        parent, key = place
        value, choice = parent[key], random.random()
        other_name, other_value = json.loads(random.choice(self._members))
        if choice < 0.1:
            del parent[key]
        elif choice < 0.6 and isinstance(value, dict):
            value[other_name] = other_value
        elif choice < 0.6 and isinstance(value, list):
            value.append(random.choice([*value, other_value]))
        elif choice < 0.4 and isinstance(value, str):
            parent[key] = change(value.encode(errors="surrogatepass")).decode(errors="replace")
        elif choice < 0.9:
            parent[key] = random.choice(EDGE_VALUES)
        else:
            parent[key] = other_value

    def _mutate_bytes(self, data: bytes, random: Random) -> bytes:
        start = random.randint(0, len(data))
        end = min(len(data), start + random.choice((0, 1, 1, 4, 16)))
        middle = random.choice((b"", random.randbytes(1), data[start:end] * 2, random.choice(self._words)))
        return data[:start] + middle + data[end:]


def _boxed(body: bytes) -> list[Any]:
    """Returns a list with the JSON value of the body, or an empty list if the body is not JSON or nests very deeply."""
    try:
        return [json.loads(body)] if body.count(b"[") + body.count(b"{") < 300 else []
    except ValueError:
        return []


def _places(value: Any) -> Iterator[Place]:
    for key in range(len(value)) if isinstance(value, list) else value if isinstance(value, dict) else ():
        yield value, key
        yield from _places(value[key])
