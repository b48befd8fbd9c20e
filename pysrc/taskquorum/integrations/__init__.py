"""Integrations with model clients and agent frameworks. Each needs its own extra, and nothing else in the SDK imports them."""
