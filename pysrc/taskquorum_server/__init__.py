"""The server of taskquorum: one process per node, with the HTTP API, the placement policy and its tools."""
