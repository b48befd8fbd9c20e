"""Remembers in the data directory what the cluster demands of its nodes' security settings.

The cluster stores the demands in its state. A node that restarts has not applied its whole log yet, so it needs this copy to
refuse strangers, and to refuse to run without access control, from its first moment.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from taskquorum.common.fsync import fsync
from taskquorum.errors import ConfigError

_FILE: Final = "demands.json"
NO_ACCESS_CONTROL: Final = (
    "this node's cluster has access control, but the node has none. Start it with --admin-token-file. If every token is lost, "
    "create one with `taskquorum token recover`. To open the cluster instead, run `taskquorum cluster access-control off` first "
    "(docs/operations/access.md)"
)


class Demands(msgspec.Struct, frozen=True):
    """The cluster's document `access`."""

    access_control: bool = False
    proof: bool = False
    """Whether a peer must prove its membership, with a certificate or a secret."""
    is_turned_off: bool = False
    """True from an administrator's command until the first node runs without access control. No demand is made meanwhile."""
    revision: int = 0


def remembered(data_dir: Path) -> Demands | None:
    """Returns the demands that the node has last seen, or None if it has seen none. Raises ConfigError."""
    path = data_dir / _FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=Demands)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(f"{path} cannot be read: {error}. Check its permissions, or delete it if it is damaged") from error


def remember(data_dir: Path, demands: Demands) -> None:
    draft = data_dir / f"{_FILE}.new"
    with draft.open("wb") as file:
        file.write(msgspec.json.encode(demands))
        file.flush()
        fsync(file.fileno())
    draft.replace(data_dir / _FILE)


def for_native(has_access_control: bool, secrets: Sequence[str], demands: Demands | None) -> dict[str, Any]:
    """Returns the settings that the connections between nodes need (`transport::PeerAccess`)."""
    made = demands and {"access_control": demands.access_control, "proof": demands.proof}
    return {"has_access_control": has_access_control, "secrets": secrets, "demands": made}
