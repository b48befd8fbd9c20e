"""Makes the table of settings in docs/configuration.md: see `generated.py`.

Names, defaults and bounds come from the code: those of `[node]` from the Rust sources, and its bounds from the check that a node
makes at its start. MEANINGS has a line for each setting; one too many or too few is an error.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server.alerts.rules import Limits, limits_from
from taskquorum_server.config import LOG_FORMATS, NODES_MAX, SETTINGS, VARIABLES, load_config

PAGE: Final = Path(__file__).with_name("configuration.md")
START, END = "<!-- settings: written by configuration_page.py -->\n", "<!-- end of settings -->\n"
RUST: Final = Path(__file__).parents[1] / "rust"
FLAGS_ONLY: Final = ("config", "check")
TABLES: Final = ("node", "alerts")
OF_NODE_ELSEWHERE: Final = frozenset(
    ("node_id", "data_dir", "role", "raft_listen", "raft_advertise", "http_address", "cluster", "tls", "snapshot_rate_mib")
)
"""Fields of the node's own configuration that a setting outside `[node]` sets."""
FOR_MEASUREMENTS: Final = frozenset(("apply_trace",))
NO_BOUND: Final = 1 << 40

MEANINGS: Final = {
    "node_id": ("1–255 of `A-Z a-z 0-9 . _ -`", "Name of this node, unique in the cluster; it never changes"),
    "data_dir": ("", "Directory of the log and the state, on a disk of this node's own"),
    "role": ("`voter`, `observer`", "An observer follows the log, serves reads and does not vote"),
    "http": ("`HOST:PORT`", "Address for clients, agents and requests that nodes forward to the leader"),
    "raft": ("`HOST:PORT`", "Address for the other nodes"),
    "cluster": (
        f"`NODE=HOST:PORT,…`, at most {NODES_MAX}",
        "Raft addresses of all nodes, for the first start; the same list on each. Without it the node is a cluster of one. "
        "An observer names nodes to follow. In the file a table: `[cluster]`, `node-1 = \"10.0.0.1:5000\"`",
    ),
    "insecure": ("`true`, `false`", "Listen beyond loopback without [access control](access.md): open to all who reach it"),
    "json": ("`true`, `false`", "Print the line that says that the node is ready as JSON; `log_format = \"json\"` does it too"),
    "config": ("", "The TOML file"),
    "check": ("", "Check settings and the files that they name, print what applies, and exit"),
    "snapshot_rate_mib": ("", "MiB per second at which a node sends snapshots"),
    "admin_token": (
        "32 characters or more",
        "The administrator's token; the file is better, as it can be changed while the node runs",
    ),
    "admin_token_file": ("", "File with administrator's tokens, one per line; turns [access control](access.md) on"),
    "jwt_key": ("", "Public keys (PEM or JWK set) whose [JWTs](access.md#jwt) are accepted as tokens"),
    "tls_cert": ("", "Certificate (PEM) for HTTPS"),
    "tls_key": ("", "Its private key"),
    "tls_ca": ("", "The cluster's own authority: mutual [TLS](access.md#tls) between nodes. The same on all nodes"),
    "log_format": (", ".join(f"`{name}`" for name in LOG_FORMATS), "Format of the [log](tracing.md#logs)"),
    "alert_webhook": ("`http://` or `https://`", "URL that receives [alerts](alerts.md#webhook); needs `alert_secret`"),
    "alert_secret": ("", "Key that signs them. Not as a flag, which other users of the machine can read"),
    "allow_skip_time": ("`true`, `false`", "For [tests](unit-tests.md#skipping-time): an administrator may move cluster time"),
    "blob_bucket": ("`s3://BUCKET[/PREFIX]`", "Where new [blobs](blob-storage.md#in-a-bucket) are kept instead of on the nodes"),
    "small": (
        "`true`, `false`",
        "For a few agents: saves about 60 MB by loading the scheduler in machine code only once its work asks for it",
    ),
    "otlp_endpoint": ("`http://` or `https://`", "OTLP/HTTP receiver of [traces](tracing.md)"),
}  # fmt: skip
"""Of the settings outside the two tables: bounds, and what it means."""
NODE_MEANINGS: Final = {
    "tick_ms": "Length of a tick, the unit of the next three",
    "election_ticks_min": "Shortest election timeout, at least 3 × `heartbeat_ticks`",
    "election_ticks_max": "Longest election timeout, above `election_ticks_min`",
    "heartbeat_ticks": "Ticks between heartbeats of the leader",
    "lease_ms": "Lease of an agent: its tasks are reassigned after this time without a heartbeat",
    "self_fence_ms": "Time after its last answered heartbeat at which an agent stops its tasks; ¾ of `lease_ms` unless set",
    "heartbeat_ms": "Interval of the agents' heartbeats, at most half of `self_fence_ms`",
    "quorum_fresh_ms": "The leader extends leases only if a majority answered it within this time",
    "proposals_max": "Commands of a node's clients that wait or are under way; beyond it 429 `busy`",
    "proposal_bytes_max": "The same in bytes",
    "completions_max": "Answers of the Rust core that Python has not read; at least `proposals_max`",
    "inbox_max": "Events that wait for the Raft thread; beyond it callers and other nodes wait",
    "log_batch_bytes_max": "Bytes of entries written with one sync",
    "apply_batch_bytes_max": "Bytes of entries applied with one write",
    "flush_log_bytes": "The state is flushed to its tables after this much log",
    "flush_dirty_ms": "… or after this time",
    "keep_entries": "Entries kept for followers that are behind; one that is further behind gets a snapshot",
    "keep_bytes": "The same in bytes, whichever is reached first; 4 × as much while a snapshot is sent, and for 10 minutes "
    "after a broken transfer. Read at the start",
    "replace_dead_ms": "A learner replaces a voter that is silent for this long. 0: never, else at least 4 election timeouts",
    "log_write_buffer_bytes": "Memory for the log's newest entries",
    "state_write_buffers_bytes": "Memory for rows that are not flushed; larger means fewer compactions",
    "cache_bytes": "Block cache of each of the two databases",
    "open_files_max": "Table files that each database keeps open; fewer if the process may open few files",
    "connections_max": "Connections of clients; fewer if the process may open few files",
    "connections_per_address_max": "The same from one IP address",
    "idle_connection_s": "An idle connection is closed after this time; set it above a load balancer's own timeout",
    "verify_bytes_per_s": "Rate at which `cluster verify` reads the state",
}
ALERT_MEANINGS: Final = {
    "election_failures": "Failed elections in the window",
    "election_window_s": "",
    "assignment_ms": "99th percentile of assignment latency in the window",
    "assignment_window_s": "",
    "node_failure_rate": "Share of members that are down",
    "inconsistent_s": "Time for which replicas differ or no write is possible",
    "availability": "Share of requests without a 5xx in the window",
    "availability_window_s": "",
    "disk_free": "Share of the disk that is free",
    "open_files": "Share of the allowed files or connections in use",
    "certificate_days": "Days until a certificate expires",
    "untaken_s": "Time for which ready tasks fit no agent",
    "blobs_missing_s": "Time for which a node lacks blobs",
    "clear_s": "An alert ends after this time without its condition",
}


class Row(NamedTuple):
    """One line of the table."""

    flag: str
    variable: str
    member: str
    default: str
    bounds: str
    meaning: str


def _number(name: str, value: int) -> str:
    """With its unit where that is bytes."""
    if "bytes" in name and value >= 1 << 10:
        unit, shift = next((unit, shift) for unit, shift in (("GiB", 30), ("MiB", 20), ("KiB", 10)) if value >= 1 << shift)
        if value % (1 << shift) == 0:
            return f"{value >> shift:,} {unit}"
    return f"{value:,}"


# ---- the table [node] ----------------------------------------------------------------------------


def _rust_values(text: str, known: Mapping[str, int]) -> dict[str, int]:
    """The numbers among a struct's fields as the source gives them: `name: 512 << 10`, with names that are `known`."""
    found = {}
    for name, expression in re.findall(r"\b(\w+): ([\w.]+(?: (?:<<|\*|/) \w+)?)(?:,| \})", text):
        first, _, rest = expression.partition(" ")
        numbers = [
            known.get(part, int(part) if part.replace("_", "").isdigit() else None)
            for part in (first, rest[rest.find(" ") + 1 :])
        ]
        if numbers[0] is None:
            continue
        value = numbers[0]
        if rest:
            assert numbers[1] is not None, expression
            operator = rest.partition(" ")[0]
            value = {"<<": value << min(numbers[1], 64), "*": value * numbers[1], "/": value // max(numbers[1], 1)}[operator]
        found[name] = value
    return found


def _block(crate: str, start: str) -> str:
    """From a line in a crate's sources, wherever it is, to the end of its function."""
    texts = (path.read_text(encoding="utf-8") for path in (RUST / crate / "src").rglob("*.rs"))
    (text,) = (text for text in texts if start in text)
    return text[text.index(start) :].partition("\n    }\n")[0]


def _node_defaults() -> dict[str, int]:
    consensus = _rust_values(_block("consensus", "impl Default for ConsensusConfig {"), {})
    driver = _rust_values(_block("node", "pub fn new(node_id: impl Into<String>, incarnation: u64)"), {})
    rocks = _rust_values(_block("store", "impl Default for RocksOptions {"), {"MIB": 1 << 20})
    known = {f"node.{name}": value for name, value in driver.items()}
    known |= {f"node.consensus.{name}": value for name, value in consensus.items()}
    known |= {f"rocks.{name}": value for name, value in rocks.items()}
    defaults = _rust_values(_block("runtime", "impl Default for Config {"), known)
    return defaults | {"self_fence_ms": defaults["lease_ms"] * 3 // 4}


def _problem(**fields: object) -> str:
    """What the node says of its configuration; "" when it takes it."""
    try:
        _native.check_config(json.dumps({"node_id": "a", "data_dir": "/d", **fields}).encode())
    except _native.NativeError as error:
        return str(error)
    return ""


def _edge(good: int, bad: int, accepted: Callable[[int], bool]) -> int:
    """The accepted number that is next to a refused one."""
    if accepted(bad):
        return bad
    while abs(good - bad) > 1:
        middle = (good + bad) // 2
        good, bad = (middle, bad) if accepted(middle) else (good, middle)
    return good


def _node_rows() -> Iterator[Row]:
    fields = re.findall(r"`(\w+)`", _problem(no_such_field=1).partition("expected")[2])
    names = [name for name in fields if name not in OF_NODE_ELSEWHERE | FOR_MEASUREMENTS]
    defaults = _node_defaults()
    _same(names, NODE_MEANINGS)
    for name in names:

        def accepted(value: int, name: str = name) -> bool:
            return not _problem(**{name: value})

        default = defaults[name]
        assert accepted(default), name
        low, high = _edge(default, 0, accepted), _edge(default, NO_BOUND, accepted)
        bounds = _number(name, low) + ("–" + _number(name, high) if high < NO_BOUND else " or more")
        yield Row("", "", f"`[node] {name}`", _number(name, default), bounds, NODE_MEANINGS[name])


# ---- the others ----------------------------------------------------------------------------------


def _rows() -> Iterator[Row]:
    config = load_config({}, {})
    names = [name for name in SETTINGS if name not in TABLES]
    _same([*names, *FLAGS_ONLY], MEANINGS)
    for name in (*FLAGS_ONLY, *names):
        bounds, meaning = MEANINGS[name]
        value: Any = getattr(config, {"json": "ready_as_json"}.get(name, name), None)
        default = str(value).lower() if isinstance(value, bool) else str(value or "")
        if name == "data_dir":
            default = "./NODE_ID-data"
        if name == "snapshot_rate_mib":
            bounds = "1–" + _number(name, _edge(1, NO_BOUND, lambda value: not _problem(snapshot_rate_mib=value)))
        yield Row(
            "" if name == "admin_token" else f"`--{name.replace('_', '-')}`",
            f"`TASKQUORUM_{name.upper()}`" if name in (*VARIABLES, "config") else "",
            "" if name in FLAGS_ONLY else f"`{name}`",
            f"`{default}`" if default not in ("", "{}") else "",
            bounds,
            meaning,
        )


def _alert_rows() -> Iterator[Row]:
    fields = msgspec.structs.fields(Limits)
    _same([field.name for field in fields], ALERT_MEANINGS)
    for field in fields:
        try:
            limits_from({field.name: 0})
            bounds = "0 or more"
        except ConfigError:
            bounds = "above 0"
        meaning = ALERT_MEANINGS[field.name] or "Window in seconds"
        yield Row("", "", f"`[alerts] {field.name}`", f"{field.default:g}", bounds, meaning)


def _same(names: list[str], meanings: Mapping[str, object]) -> None:
    different = set(names) ^ set(meanings)
    assert not different, f"settings without a meaning, or the reverse: {sorted(different)}"


def table() -> str:
    """Every setting of a node, a line each."""
    lines = ["| flag | variable | in the file | default | bounds | meaning |", "|---|---|---|---|---|---|"]
    lines += [f"| {' | '.join(row)} |" for row in (*_rows(), *_node_rows(), *_alert_rows())]
    return "\n".join(lines) + "\n"


def page() -> str:
    """The page's text with the table as it should be."""
    before, _, rest = PAGE.read_text(encoding="utf-8").partition(START)
    return f"{before}{START}\n{table()}\n{END}{rest.partition(END)[2]}"
