"""Divides a node's client connections between output streams and other requests.

A stream keeps its connection for as long as its task runs, so streams get only a part of the connections. A follower also opens
a connection to the leader for each stream that it relays.
"""

from __future__ import annotations

from typing import Final, NamedTuple

IDLE_CONNECTION_S: Final = 75
"""Default timeout for idle connections. It is longer than the 60 seconds that load balancers typically use."""
STREAMS_MAX: Final = 20_000
TENANT_STREAMS_MAX: Final = 10_000
REQUEST_CONNECTIONS: Final = 10_000
"""Number of connections that a node accepts by default in addition to its limit on streams."""
ADDRESS_REQUEST_CONNECTIONS: Final = 2_500
"""Number of connections that one address may open by default in addition to the node's limit on streams."""
RELAYS_MIN: Final = 1_000
"""Number of streams that a follower may relay even if its open-file limit is too low to reserve descriptors for them."""


class StreamLimits(NamedTuple):
    """The maximum number of output streams on a node, for one tenant, and on a node that relays them from the leader."""

    node: int = STREAMS_MAX
    tenant: int = TENANT_STREAMS_MAX
    relayed: int = STREAMS_MAX


def fit_connections(wanted: int, descriptors: int, streams_max: int) -> int:
    """Returns the limit on connections. Up to a quarter of the clients' descriptors is set aside for relays."""
    relays = min(streams_max, descriptors // 4)
    return min(wanted, descriptors, max(REQUEST_CONNECTIONS, descriptors - relays))


def fit_streams(streams_max: int, tenant_streams_max: int, connections: int, descriptors: int) -> StreamLimits:
    """Returns limits that leave a fifth of the connections to other requests, and a tenth of the streams to other tenants."""
    node = min(streams_max, connections * 4 // 5)
    tenant = min(tenant_streams_max, node * 9 // 10)
    relayed = min(node, max(RELAYS_MIN, descriptors - connections))
    return StreamLimits(node, tenant, relayed)


def default_per_address(connections: int, streams: int) -> int:
    """Returns a limit that leaves an address room for requests even if it holds every stream, as a proxy or a follower can."""
    requests = min(ADDRESS_REQUEST_CONNECTIONS, (connections - streams) // 2)
    return max(ADDRESS_REQUEST_CONNECTIONS, streams + requests)
