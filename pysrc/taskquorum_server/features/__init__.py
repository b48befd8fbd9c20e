"""The HTTP API by feature: routes, bodies, answers, handlers and what belongs to them."""
