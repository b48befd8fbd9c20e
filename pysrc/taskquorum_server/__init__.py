"""The taskquorum server. Each node is one process that runs the HTTP API and the placement policy."""
