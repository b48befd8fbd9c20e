"""Runs model calls as steps that count against a quota and a budget. All client wrappers and framework adapters share this."""

from taskquorum.integrations.models.calls import (
    LiveCall,
    ModelCalls,
    ModelOptions,
    is_inside_model_call,
    without_retries,
)
from taskquorum.integrations.models.prices import Price
from taskquorum.integrations.models.recording import record_model_calls
from taskquorum.integrations.models.records import ModelRequest, ModelResult, Usage
from taskquorum.integrations.models.streams import ModelStream, SyncModelStream
from taskquorum.integrations.models.tapes import Codec

__all__ = [
    "Codec",
    "LiveCall",
    "ModelCalls",
    "ModelOptions",
    "ModelRequest",
    "ModelResult",
    "ModelStream",
    "Price",
    "SyncModelStream",
    "Usage",
    "is_inside_model_call",
    "record_model_calls",
    "without_retries",
]
