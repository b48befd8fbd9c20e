"""Makes an in-process node store the hashes of request bodies as releases before machine version 8 did."""

import contextlib
from collections.abc import Iterator
from unittest import mock

from taskquorum_server.features.tasks import idempotency, normalize, plain_arrays


@contextlib.contextmanager
def hashing_bytes() -> Iterator[None]:
    with contextlib.ExitStack() as patches:
        for module in (idempotency, normalize, plain_arrays):
            patches.enter_context(mock.patch.object(module, "json_digest", idempotency.bytes_hash))
        yield
