"""Passes the caller's OpenTelemetry span on to the cluster, without importing OpenTelemetry in a program that does not use it."""

from __future__ import annotations

from taskquorum.common.imported import imported


def trace_headers() -> dict[str, str]:
    """Returns the W3C `traceparent` and `tracestate` of the active span, or no headers if there is none."""
    # Use getattr with a default, because another thread may have imported the module only partly so far.
    current_span = getattr(imported("opentelemetry.trace"), "get_current_span", None)
    if current_span is None or not (span := current_span().get_span_context()).is_valid:
        return {}
    headers = {"traceparent": f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"}
    if span.trace_state:
        headers["tracestate"] = span.trace_state.to_header()
    return headers
