"""The model APIs that the SDK can meter and record, with one file for each provider.

To add a provider, describe its API in a new file and list it here. If its client library has errors of its own, also name that
library in agent/step_errors/provider_errors.py.
"""

from __future__ import annotations

import re
from typing import Final

from taskquorum.integrations.models.apis import anthropic, bedrock, google, openai
from taskquorum.integrations.models.apis.api import Api

APIS: Final = (*openai.APIS, *anthropic.APIS, *google.APIS, *bedrock.APIS)

_COHERE_AND_OLLAMA: Final = r"/v\d/(?:chat|embed|rerank)|/api/(?:chat|generate|embed)"
_OTHER_PATHS: Final = re.compile(f"(?:{'|'.join([_COHERE_AND_OLLAMA, *(api.other_paths for api in APIS if api.other_paths)])})$")
_PATHS: Final = re.compile("|".join(f"({api.path})$" for api in APIS))


def api_of(path: str) -> Api | None:
    """Returns the model API that has this path, or None for any other service."""
    found = _PATHS.search(path)
    return None if found is None or found.lastindex is None else APIS[found.lastindex - 1]


def is_model_path(path: str) -> bool:
    """Also recognizes the APIs whose requests are neither recorded nor charged."""
    return bool(api_of(path) or _OTHER_PATHS.search(path))


def binary_type_of(content_type: str) -> str | None:
    """Returns the media type of a stream that does not consist of server-sent events."""
    return next((api.binary_type for api in APIS if api.binary_type and api.binary_type in content_type), None)
