"""Benchmarks that measure real taskquorum processes. Run them with `make bench`."""
