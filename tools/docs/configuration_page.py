"""Generates the tables of settings in docs/reference/configuration.md. The text outside the markers is written by hand.

Names, defaults and allowed values come from the code. For `[node]`, the defaults are read from the Rust sources, and the ranges
are found by probing the validation that a node runs at startup. Generation fails if a setting has no description.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server.alerts.rules import Limits, limits_from
from taskquorum_server.auth.sign_in_settings import SignInSettings
from taskquorum_server.process.client_limits import (
    ADDRESS_REQUEST_CONNECTIONS,
    IDLE_CONNECTION_S,
    REQUEST_CONNECTIONS,
    STREAMS_MAX,
)
from taskquorum_server.settings import setting_ranges
from taskquorum_server.settings.config import LOG_FORMATS, NODES_MAX, SETTINGS, VARIABLES, load_config
from tools.docs import REFERENCE, ROOT
from tools.docs.markdown import table, wrapped

PAGE: Final = REFERENCE / "configuration.md"
START, END = "<!-- settings: written by configuration_page.py -->\n", "<!-- end of settings -->\n"
RUST: Final = ROOT / "rust"
FLAGS_ONLY: Final = ("config", "check")
TABLES: Final = ("node", "alerts")
SET_OUTSIDE_NODE_TABLE: Final = frozenset(
    (
        "node_id",
        "data_dir",
        "role",
        "raft_listen",
        "raft_advertise",
        "http_address",
        "cluster",
        "tls",
        "snapshot_rate_mib",
        "has_bucket",
        "disk_bytes",
        "access",
    )
)
"""Fields of the Rust configuration that are filled from top-level settings instead of from `[node]`."""
BENCHMARK_ONLY: Final = frozenset(("apply_trace",))
NO_BOUND: Final = 1 << 40

MEANINGS: Final = {
    "node_id": (
        "1 to 255 of the characters `A-Z a-z 0-9 . _ -`",
        "The node's name. It must be unique in the cluster and cannot be changed later.",
    ),
    "data_dir": ("path", "Directory that holds the node's log and state. Give each node its own disk."),
    "role": ("`voter` or `observer`", "The node's role. An observer follows the log and serves reads, but does not vote."),
    "http": ("`HOST:PORT`", "Address to listen on for clients, agents and requests that other nodes forward to the leader."),
    "raft": ("`HOST:PORT`", "Address to listen on for Raft traffic from the other nodes."),
    "cluster": (
        f"`NODE=HOST:PORT,…`, at most {NODES_MAX} nodes",
        "Raft addresses of all nodes, used at the first start. Give every node the same list. Without it, the node starts a "
        "single-node cluster. For an observer, list the nodes to follow. In the file, write a `[cluster]` table as in the "
        "example above.",
    ),
    "insecure": (
        "`true` or `false`",
        "Allow non-loopback addresses without [access control](../operations/access.md). Anyone who can reach the node then "
        "has full access.",
    ),
    "json": ("`true` or `false`", "Print the node's ready line as JSON. Setting `log_format` to `json` also turns this on."),
    "config": ("path", "The TOML configuration file."),
    "check": ("no value", "Validate the settings and the files that they refer to, print the effective configuration, and exit."),
    "snapshot_rate_mib": ("", "Maximum rate at which the node sends snapshots, in MiB per second."),
    "streams_max": (
        "2 to 1,000,000",
        "Maximum number of [open output streams](../operations/capacity.md#open-streams). The leader counts those of all nodes.",
    ),
    "tenant_streams_max": (
        "1 to 1,000,000",
        "Maximum number of open output streams of one tenant. A tenant never gets more than 90 % of a node's streams.",
    ),
    "memory_bytes": (
        "at least 167,772,160 (160 MiB)",
        "Memory that the node may use. It [refuses new tasks](../operations/capacity.md#memory) before it reaches this. The "
        "default is the container's limit, or else the machine's memory.",
    ),
    "admin_token": (
        "at least 32 characters",
        "The administrator's token. Prefer `admin_token_file`, which can be changed while the node is running.",
    ),
    "admin_token_file": (
        "path",
        "File with administrator tokens, one per line. Setting it turns on [access control](../operations/access.md).",
    ),
    "peer_secret": (
        "at least 32 characters",
        "The peer secret. Prefer `peer_secret_file`, which can be changed without a restart.",
    ),
    "peer_secret_file": (
        "path",
        "File with the secrets by which [nodes recognize each other](../operations/access.md#nodes), one per line. With access "
        "control, several nodes need it or `tls_ca`.",
    ),
    "jwt_key": ("path", "File with the public keys (PEM or JWK set) used to verify [JWTs](../operations/access.md#jwt)."),
    "jwt_issuer": (
        "list of strings",
        "Accepted values of a [JWT's](../operations/access.md#jwt) `iss` claim. `jwt_key` requires it.",
    ),
    "oidc_issuer": (
        "HTTPS URL",
        "The provider through which people [sign in](../operations/sign-in.md). It turns on access control.",
    ),
    "oidc_client_id": ("string", "The cluster's client id at the provider."),
    "oidc_client_secret_file": (
        "path",
        "File with the client's secret, which is read at each sign-in. A public client has none.",
    ),
    "oidc_redirect_url": ("HTTPS URL that ends in `/ui/`", "The dashboard's address, as registered with the provider."),
    "oidc_scopes": ("list of strings", "The scopes to request from the provider."),
    "oidc_name_claim": ("string", "The claim that names a person."),
    "oidc_roles_claim": ("string", "The claim that lists a person's roles. A dot selects a field of a nested claim."),
    "oidc_roles": ("table, or JSON object", "The `scopes` and the `tenant` of each [role](../operations/sign-in.md#roles)."),
    "allowed_hosts": (
        "list of strings",
        "Additional host names and origins that [browsers](../operations/access.md#browsers) may use. Listing an origin "
        "enables CORS for it.",
    ),
    "tls_cert": ("path", "The node's certificate (PEM). Setting it turns on HTTPS."),
    "tls_key": ("path", "The private key (PEM) for `tls_cert`."),
    "tls_ca": (
        "path",
        "The cluster's CA certificate (PEM), which turns on mutual [TLS](../operations/access.md#tls) between nodes. It "
        "must be the same on all nodes.",
    ),
    "log_format": (f"`{'` or `'.join(LOG_FORMATS)}`", "Format of the node's [log](../operations/tracing.md#logs)."),
    "alert_webhook": (
        "HTTP or HTTPS URL",
        "URL that receives [alerts](../operations/alerts.md#webhook). It requires `alert_secret`.",
    ),
    "alert_secret": (
        "string",
        "Secret used to sign the alert webhook's requests. Prefer the variable or the file, because other users of the "
        "machine can see a process's flags.",
    ),
    "allow_skip_time": (
        "`true` or `false`",
        "Allow an administrator to advance cluster time. Use this only in [tests](../guides/unit-tests.md#skipping-time).",
    ),
    "blob_bucket": (
        "`s3://BUCKET[/PREFIX]`",
        "Store new [blobs](../operations/blob-storage.md#in-a-bucket) in this bucket instead of on the nodes.",
    ),
    "small": (
        "`true` or `false`",
        "If the [scheduler's kernels](../getting-started/install.md#the-schedulers-kernels) have not been compiled yet, compile "
        "them only when the workload needs them. This saves the compiler's memory and CPU time in clusters with few agents.",
    ),
    "otlp_endpoint": (
        "HTTP or HTTPS URL",
        "URL of an OTLP/HTTP receiver for [traces](../operations/tracing.md). Setting it turns on tracing.",
    ),
}
"""The allowed values and the description of each top-level setting."""
NODE_MEANINGS: Final = {
    "tick_ms": "Length of one Raft tick. Election timeouts and Raft heartbeats are measured in ticks.",
    "election_ticks_min": "Shortest election timeout, in ticks. It must be at least 3 × `heartbeat_ticks`.",
    "election_ticks_max": "Longest election timeout, in ticks. It must be greater than `election_ticks_min`.",
    "heartbeat_ticks": "Number of ticks between the leader's heartbeats to the other nodes.",
    "lease_ms": "Duration of an agent's lease. An agent's tasks are reassigned if it sends no heartbeat for this long.",
    "self_fence_ms": (
        "How long an agent may keep starting tasks and steps without hearing from the leader. The time counts from when it "
        "sent its last acknowledged heartbeat. Code that is already running continues until it calls `ctx.check()`. "
        "The default is ¾ of `lease_ms`."
    ),
    "heartbeat_ms": (
        "Interval between the heartbeats of an agent that has tasks. It must be at most half of `self_fence_ms`. An idle agent "
        "waits up to three times as long, or up to 1.5 seconds if that is longer."
    ),
    "quorum_fresh_ms": "The leader extends leases only if a majority of the nodes has responded to it within this time.",
    "proposals_max": "Maximum number of commands that are queued or in flight on this node. Further requests get 429 `busy`.",
    "proposal_bytes_max": "Maximum total size of the commands that are queued or in flight on this node.",
    "completions_max": (
        "Maximum number of results from the Rust core that the HTTP server has yet to read. It must be at least `proposals_max`."
    ),
    "inbox_max": "Maximum number of events queued for the Raft thread. When the queue is full, callers and other nodes wait.",
    "log_batch_bytes_max": "Maximum size of the log entries that are written to disk with one sync.",
    "apply_batch_bytes_max": "Maximum size of the log entries that are applied to the state in one batch.",
    "flush_log_bytes": "The state is flushed to disk after at most this many bytes of log entries have been applied.",
    "flush_dirty_ms": "The state is flushed to disk when it has had unflushed changes for at most this long.",
    "keep_entries": "Number of log entries kept for lagging followers. A follower that is further behind receives a snapshot.",
    "keep_bytes": (
        "Size of the log kept for lagging followers, unless `keep_entries` is reached first. More is kept while a follower "
        "is [catching up](../operations/alerts.md#log_released), and for 10 minutes if it stalls after a snapshot. "
        "The node reads these entries at startup."
    ),
    "replace_dead_ms": (
        "A voter that is unreachable for this long is replaced by a learner. 0 disables replacement. Any other value must "
        "be at least four election timeouts."
    ),
    "log_write_buffer_bytes": "Memory used to buffer the newest log entries.",
    "state_write_buffers_bytes": "Memory used to buffer rows that have not been flushed. A larger value means fewer compactions.",
    "cache_bytes": "Size of the block cache of each of the node's two databases (the log and the state).",
    "open_files_max": "Maximum number of table files that each database keeps open. The process's open-file limit may lower it.",
    "connections_max": (
        "Maximum number of client connections. The default is `streams_max` plus 10,000. The process's open-file limit may "
        "lower it."
    ),
    "connections_per_address_max": (
        "Maximum number of client connections from one IP address. Behind a proxy, all clients share the proxy's address. "
        "The default is the node's limit on streams plus up to 2,500."
    ),
    "idle_connection_s": "An idle connection is closed after this time. Set it higher than your load balancer's idle timeout.",
    "verify_bytes_per_s": "Maximum rate at which `taskquorum cluster verify` reads the state.",
}
ALERT_MEANINGS: Final = {
    "election_failures": "Threshold for the number of failed elections within `election_window_s`.",
    "election_window_s": "Period over which failed elections are counted.",
    "assignment_ms": "Threshold for the 99th percentile of assignment latency within `assignment_window_s`.",
    "assignment_window_s": "Period over which assignment latency is measured.",
    "node_failure_rate": "Threshold for the fraction of the cluster's nodes that are down.",
    "inconsistent_s": "How long the nodes' states may differ, or writes may be impossible, before the alert fires.",
    "availability": "The alert fires when a smaller fraction of requests than this gets a response other than 5xx.",
    "availability_window_s": "Period over which availability is measured.",
    "disk_free": "The alert fires when less than this fraction of the disk is free.",
    "backlog": "The alert fires when unfinished tasks take more than this fraction of the memory that the node has for them.",
    "open_files": "The alert fires when more than this fraction of the open-file limit or the connection limit is in use.",
    "certificate_days": "The alert fires this many days before a certificate expires.",
    "untaken_s": "How long ready tasks may have no suitable agent before the alert fires.",
    "blobs_missing_s": "How long a node may be missing blobs before the alert fires.",
    "task_failures": "Number of consecutive failed attempts of one task type at which the alert fires.",
    "task_failure_window_s": "A task type stops counting as failing this long after its last failure.",
    "quota_closed_s": "How long a provider's rate limit may keep a quota closed before the alert fires.",
    "reload_failing_s": "How long a changed token, key or certificate file may be invalid before the alert fires.",
    "webhook_failing_s": "How long deliveries to the alert webhook may fail before the alert fires.",
    "clear_s": "An alert stops firing when its condition has been false for this long.",
}
COLUMNS: Final = ("Setting", "Default", "Allowed values", "Description")
Row = tuple[str, str, str, str]


def _number(name: str, value: int) -> str:
    """Formats a number, using KiB, MiB or GiB if the setting is a size."""
    if "bytes" in name and value >= 1 << 10:
        unit, shift = next((unit, shift) for unit, shift in (("GiB", 30), ("MiB", 20), ("KiB", 10)) if value >= 1 << shift)
        if value % (1 << shift) == 0:
            return f"{value >> shift:,} {unit}"
    return f"{value:,}"


def _rust_values(text: str, known: Mapping[str, int]) -> dict[str, int]:
    """Evaluates the numeric fields of a Rust struct literal, such as `name: 512 << 10`. `known` gives the values of names."""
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
    """Finds `start` in a crate's sources and returns the text from there to the end of the function."""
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
    # Rust only validates these settings. The HTTP server applies them, and has their defaults.
    defaults["idle_connection_s"] = IDLE_CONNECTION_S
    defaults["connections_max"] = STREAMS_MAX + REQUEST_CONNECTIONS
    defaults["connections_per_address_max"] = STREAMS_MAX + ADDRESS_REQUEST_CONNECTIONS
    return defaults | {"self_fence_ms": defaults["lease_ms"] * 3 // 4}


def _problem(**fields: object) -> str:
    """Returns the node's error message for a configuration with these fields, or "" if it is valid."""
    try:
        _native.check_config(json.dumps({"node_id": "a", "data_dir": "/d", **fields}).encode())
    except _native.NativeError as error:
        return str(error)
    return ""


def _edge(good: int, bad: int, accepted: Callable[[int], bool]) -> int:
    """Bisects between `good` and `bad`, and returns the accepted value that is closest to `bad`."""
    if accepted(bad):
        return bad
    while abs(good - bad) > 1:
        middle = (good + bad) // 2
        good, bad = (middle, bad) if accepted(middle) else (good, middle)
    return good


def _node_rows() -> Iterator[Row]:
    fields = re.findall(r"`(\w+)`", _problem(no_such_field=1).partition("expected")[2])
    names = [name for name in fields if name not in SET_OUTSIDE_NODE_TABLE | BENCHMARK_ONLY]
    defaults = _node_defaults()
    _same(names, NODE_MEANINGS)
    for name in names:

        def accepted(value: int, name: str = name) -> bool:
            return not (_problem(**{name: value}) or setting_ranges.problem("node", name, value))

        default = defaults[name]
        assert accepted(default), name
        low, high = _edge(default, 0, accepted), _edge(default, NO_BOUND, accepted)
        bounds = f"{_number(name, low)} to {_number(name, high)}" if high < NO_BOUND else f"at least {_number(name, low)}"
        yield f"`{name}`", _number(name, default), bounds, NODE_MEANINGS[name]


def _rows() -> Iterator[Row]:
    config = load_config({}, {})
    names = [name for name in SETTINGS if name not in TABLES]
    _same([*names, *FLAGS_ONLY], MEANINGS)
    for name in (*FLAGS_ONLY, *names):
        bounds, meaning = MEANINGS[name]
        owner = SignInSettings if name.startswith("oidc_") else config
        value: Any = getattr(owner, {"json": "ready_as_json"}.get(name, name.removeprefix("oidc_")), None)
        default = str(value).lower() if isinstance(value, bool) else str(value or "")
        if name == "data_dir":
            default = "./NODE_ID-data"
        if name == "snapshot_rate_mib":
            bounds = "1 to " + _number(name, _edge(1, NO_BOUND, lambda value: not _problem(snapshot_rate_mib=value)))
        label = f"`--{name}`" if name in FLAGS_ONLY else f"`{name}`"
        if name == "config":
            meaning += " Its environment variable is `TASKQUORUM_CONFIG`."
        elif name == "admin_token":
            meaning += " This setting has no flag."
        elif name not in (*VARIABLES, *FLAGS_ONLY):
            meaning += " This setting has no environment variable."
        yield label, f"`{default}`" if default not in ("", "{}") else "none", bounds, meaning


def _alert_rows() -> Iterator[Row]:
    fields = msgspec.structs.fields(Limits)
    _same([field.name for field in fields], ALERT_MEANINGS)
    for field in fields:
        try:
            limits_from({field.name: 0})
            bounds = "at least 0"
        except ConfigError:
            bounds = "greater than 0"
        if known := setting_ranges.RANGES["alerts"].get(field.name):
            bounds = f"{known.low:,} to {known.high:,}"
        yield f"`{field.name}`", f"{field.default:g}", bounds, ALERT_MEANINGS[field.name]


def _same(names: list[str], meanings: Mapping[str, object]) -> None:
    different = set(names) ^ set(meanings)
    assert not different, f"add or remove these settings in {__file__}: {sorted(different)}"


def page() -> str:
    """Returns the page with new tables between its markers."""
    sections = (
        "## General settings",
        wrapped(
            "The flag and the environment variable are derived from the setting's name. For example, `data_dir` in the file is "
            "`--data-dir` on the command line and `TASKQUORUM_DATA_DIR` in the environment."
        ),
        table(COLUMNS, _rows()),
        "## The node table",
        wrapped(
            "These settings tune Raft, storage and connections. They can only be set in the `[node]` table of the file. Each "
            "range assumes that all other settings have their defaults."
        ),
        table(COLUMNS, _node_rows()),
        "## The alerts table",
        "These settings are the thresholds of [alerts](../operations/alerts.md). They can only be set in the `[alerts]` table.",
        table(COLUMNS, _alert_rows()),
    )
    before, _, rest = PAGE.read_text(encoding="utf-8").partition(START)
    return "\n".join([before + START, *(f"{section}\n" for section in sections), END + rest.partition(END)[2]])
