"""Builds this node's view of the cluster, for `GET /cluster/status` and the dashboard."""

from __future__ import annotations

import msgspec

from taskquorum_server._native import StateReader
from taskquorum_server.alerts.monitor import AlertMonitor
from taskquorum_server.features.blobs.service import NodeBlobs


class ClusterStatus:
    """Adds the firing alerts, the access mode (`Config.access`) and the blob totals to the native node's status."""

    def __init__(self, state: StateReader, alerts: AlertMonitor, access_mode: str, blobs: NodeBlobs) -> None:
        self._state = state
        self._alerts = alerts
        self._access_mode = access_mode
        self._blobs = blobs

    def text(self) -> bytes:
        """Returns the status as JSON."""
        status = self._state.status()
        shown = msgspec.json.decode(status, type=dict[str, msgspec.Raw])
        more = {"alerts": self._alerts.shown(status), "access": self._access_mode, "blobs": self._blobs.totals()}
        return msgspec.json.encode({**shown, **more})
