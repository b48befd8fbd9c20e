"""Shared HTTP infrastructure: routing, request decoding, error responses, streaming and OpenAPI generation."""
