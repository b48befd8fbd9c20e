"""Generated tasks that update shared documents on real nodes while they are interrupted (docs/internals/testing.md)."""
