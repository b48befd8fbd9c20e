"""Stores the values of a graph's state by content, so that checkpoints share everything that has not changed."""

from __future__ import annotations

import base64
import json
from hashlib import blake2b
from typing import Any, Final

from langchain_core.messages import BaseMessage
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.types import Send

Node = list[Any]
"""A stored value. Its first item gives its kind:

* `["value", format, base64]` is anything that the serializer can store.
* `["list", start, items]` is the list `start`, or an empty list for None, followed by more items.
* `["dict", pairs]` is a dictionary with string keys.
* `["message", rest, content, id]` is a message. It is split because LangGraph gives it an id after its node has written it.
* `["send", node, argument]` is a `Send`, whose argument may contain the whole state.
"""
Reference = str | Node
"""A reference to a stored value: the hash of its `Node`, or the `Node` itself if it is small."""

INLINE_BYTES_MAX: Final = 12


class Values:
    """A table of nodes by digest. Nodes are never removed, because the journal that stores them only grows.

    Attributes:
        nodes: All nodes.
        unsaved: The nodes that have not been written to the journal yet.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.unsaved: dict[str, Node] = {}
        self._messages: dict[str, Reference] = {}

    def add(self, value: Any, serde: SerializerProtocol) -> Reference:
        """Adds the parts of a value that are not in the table yet, and returns its reference."""
        if type(value) is list:
            return self._add_list([self.add(item, serde) for item in value])
        if type(value) is dict and all(type(key) is str for key in value):
            return self._add_node(["dict", [[key, self.add(item, serde)] for key, item in value.items()]])
        if type(value) is Send and getattr(value, "timeout", None) is None:
            return self._add_node(["send", value.node, self.add(value.arg, serde)])
        # Hash the value before it is encrypted, because encrypting the same value gives different bytes each time.
        plain = serde.serde if isinstance(serde, EncryptedSerializer) else serde
        kind, data = plain.dumps_typed(value)
        digest = _digest(kind.encode() + b" " + data)
        if not isinstance(value, BaseMessage):
            return self._add_value(value, digest, len(data), serde)
        if digest not in self._messages:
            rest = self.add_whole(value.model_copy(update={"content": "", "id": None}), serde)
            self._messages[digest] = self._add_node(["message", rest, self.add(value.content, serde), value.id])
        return self._messages[digest]

    def add_whole(self, value: Any, serde: SerializerProtocol) -> Reference:
        """Stores a value as a single serialized item, without splitting it into parts that other values can share."""
        kind, data = (serde.serde if isinstance(serde, EncryptedSerializer) else serde).dumps_typed(value)
        return self._add_value(value, _digest(kind.encode() + b" " + data), len(data), serde)

    def get(self, reference: Reference, serde: SerializerProtocol) -> Any:
        """Returns a new copy of a value."""
        match self._node(reference):
            case ["value", kind, data]:
                return serde.loads_typed((kind, base64.b64decode(data)))
            case ["list", start, items]:
                parts = [items]
                while start is not None:
                    _, start, items = self._node(start)
                    parts.append(items)
                return [self.get(item, serde) for part in reversed(parts) for item in part]
            case ["dict", pairs]:
                return {key: self.get(item, serde) for key, item in pairs}
            case ["message", rest, content, identity]:
                message = self.get(rest, serde)
                fields = {"content": self.get(content, serde), "id": identity}
                # The serializer returns a dictionary for a class that it is not allowed to load.
                return message | fields if isinstance(message, dict) else message.model_copy(update=fields)
            case ["send", node, argument]:
                return Send(node, self.get(argument, serde))
            case unknown:
                raise ValueError(f"a checkpoint contains a value of the unknown kind {unknown[0]!r}. Upgrade this agent.")

    def _node(self, reference: Reference) -> Node:
        return self.nodes[reference] if isinstance(reference, str) else reference

    def _add_value(self, value: Any, digest: str, size: int, serde: SerializerProtocol) -> Reference:
        if digest in self.nodes:
            return digest
        kind, data = serde.dumps_typed(value)
        node = ["value", kind, base64.b64encode(data).decode()]
        is_small = size <= INLINE_BYTES_MAX and not isinstance(serde, EncryptedSerializer)
        return node if is_small else self._keep(digest, node)

    def _add_list(self, items: list[Reference]) -> Reference:
        """Stores a list as a reference to its longest prefix that is already stored, plus the remaining items.

        A list that grows with every checkpoint therefore stores each item only once.
        """
        digest = "list"
        start = None
        known = 0
        for count, item in enumerate(items, 1):
            digest = _digest(f"{digest} {item}".encode())
            if digest in self.nodes:
                start = digest
                known = count
        return self._keep(digest, ["list", start, items[known:]]) if items else ["list", None, []]

    def _add_node(self, node: Node) -> Reference:
        return self._keep(_digest(json.dumps(node).encode()), node)

    def _keep(self, digest: str, node: Node) -> str:
        if digest not in self.nodes:
            self.nodes[digest] = self.unsaved[digest] = node
        return digest


def _digest(data: bytes) -> str:
    return base64.b64encode(blake2b(data, digest_size=15).digest()).decode()
