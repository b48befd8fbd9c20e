"""Prints the OpenAPI document that a node serves: `python -m tools.docs.openapi`."""

import json

from taskquorum.common.release import release
from taskquorum_server.http.openapi import document
from taskquorum_server.routes import ROUTES

print(json.dumps(document(ROUTES, release())))
