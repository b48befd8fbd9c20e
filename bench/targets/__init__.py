"""Measures the nine design targets on real nodes. Run it with `make targets`."""
