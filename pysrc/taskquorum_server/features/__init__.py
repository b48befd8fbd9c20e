"""The HTTP API, with one package per feature for its routes, request and response schemas, and handlers."""
