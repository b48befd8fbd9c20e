"""How one node is started: flags, before environment, before a TOML file, all with the same names.

`load_config` reads and checks everything once; nothing else reads the environment. Names in the
environment are `TASKQUORUM_` and the setting in capitals (`TASKQUORUM_CONFIG` names the file); `NODE_ID`, `CLUSTER_NODES`,
`RAFT_PORT` and `CLUSTER_SIZE` are for containers.
"""

from __future__ import annotations

import ipaddress
import json
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from taskquorum.errors import ConfigError
from taskquorum_server.alerts.rules import Limits, limits_from
from taskquorum_server.auth.access import SECRET_MIN
from taskquorum_server.config_file import ConfigFile, member_at, read_text

DEFAULT_HTTP: Final = "127.0.0.1:8080"
DEFAULT_RAFT_PORT: Final = 5000
NODES_MAX: Final = 101
SNAPSHOT_RATE_MIB: Final = 32
_NODE_ID = re.compile(r"[A-Za-z0-9._-]{1,255}")
_SECRET = re.compile(r"[!-~]+")
_STATEFUL = re.compile(r"(.*)-(\d+)")
_BUCKET = re.compile(r"s3://[A-Za-z0-9._-]{3,255}(/[!-~]*)?")
_OPTION = re.compile(r"--([a-z-]+): ")
SETTINGS: Final = (
    "node_id", "data_dir", "role", "http", "raft", "cluster", "insecure", "json", "node", "snapshot_rate_mib",
    "admin_token", "admin_token_file", "jwt_key", "tls_cert", "tls_key", "tls_ca",
    "log_format", "alert_webhook", "alert_secret", "alerts", "otlp_endpoint", "small", "allow_skip_time", "blob_bucket",
)  # fmt: skip
_TABLES: Final = ("node", "alerts")
"""Settings that only the file has."""
VARIABLES: Final = tuple(name for name in SETTINGS if name not in (*_TABLES, "json"))
"""Settings that the environment has too."""
LOG_FORMATS: Final = ("text", "json")
_ROLES: Final = ("voter", "observer")
_TRUE, _FALSE = frozenset({"1", "true", "yes", "on"}), frozenset({"0", "false", "no", "off", ""})


@dataclass(frozen=True, slots=True)
class Address:
    """`host:port`; IPv6 hosts stand in brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def loopback(self) -> bool:
        """Whether only this machine can reach it."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False


@dataclass(frozen=True, slots=True)
class Config:
    """One node."""

    node_id: str
    data_dir: Path
    http: Address
    raft: Address
    """Where the other nodes are accepted."""
    raft_advertise: str
    """`host:port` that the others dial; empty: the bound address."""
    cluster: Mapping[str, str]
    """Node id → Raft address of a new cluster's nodes; empty: a cluster of one. For an observer: nodes to follow."""
    role: str = "voter"
    """`observer`: no part of consensus; it tails the committed log and serves local reads, polls and watches."""
    insecure: bool = False
    """Listen beyond loopback although there is no access control."""
    admin_token: str = field(default="", repr=False)
    """The first administrator's, the same on each node; "" for none. Several stand one a line, and each counts."""
    admin_token_file: Path | None = None
    """Where it was read from, and is read again when it changes."""
    jwt_key: Path | None = None
    """Public keys that verify JWTs."""
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    """The cluster's own CA: nodes authenticate each other with it, on the Raft port too. None: the certificate is for HTTP
    alone, and issued by a CA that the system trusts."""
    ready_as_json: bool = False
    snapshot_rate_mib: int = SNAPSHOT_RATE_MIB
    """MiB a second at which snapshots leave this node."""
    log_format: str = "text"
    """`json`: whatever the process writes is one JSON object a line."""
    alert_webhook: str = ""
    """URL that is notified when alerts start and stop firing; empty: none."""
    alert_secret: str = field(default="", repr=False)
    """What signs the messages to it (`webhook.signature`)."""
    alerts: Limits = field(default_factory=Limits)
    """When alerts fire (a TOML table `[alerts]`)."""
    small: bool = False
    """For a cluster of few agents: the scheduler is loaded in machine code only once its work asks for it."""
    allow_skip_time: bool = False
    """For tests: an administrator may move cluster time forward through this node."""
    blob_bucket: str = ""
    """`s3://bucket/prefix` in which new blobs are kept; empty: on the nodes."""
    otlp_endpoint: str = ""
    """URL of an OTLP/HTTP receiver that gets traces; empty: there are none."""
    node: Mapping[str, Any] = field(default_factory=dict)
    """Further settings of `runtime::Config`, as they are (a TOML table `[node]`)."""

    @property
    def access(self) -> str:
        """`tokens` with access control, else `insecure` where other machines can reach the node, else `loopback`."""
        if self.admin_token or self.jwt_key is not None:
            return "tokens"
        return "loopback" if self.http.loopback and self.raft.loopback else "insecure"

    def to_native(self, http: str) -> bytes:
        """The JSON that `_native.Node` takes; `http` is the address clients can reach."""
        return json.dumps(
            {
                "snapshot_rate_mib": self.snapshot_rate_mib,
                **self.node,
                "node_id": self.node_id,
                "data_dir": str(self.data_dir),
                "role": self.role,
                "raft_listen": str(self.raft),
                "raft_advertise": self.raft_advertise,
                "http_address": http,
                "cluster": [{"node_id": name, "address": address} for name, address in self.cluster.items()],
                **self._nodes_tls(),
            }
        ).encode()

    def _nodes_tls(self) -> dict[str, Any]:
        if self.tls_ca is None:
            return {}
        return {"tls": {"ca": str(self.tls_ca), "certificate": str(self.tls_cert), "key": str(self.tls_key)}}

    def validate(self) -> None:
        """Checks each setting against the others. Raises ConfigError that names the option."""
        if not _NODE_ID.fullmatch(self.node_id):
            raise ConfigError("--node-id: 1 to 255 letters, digits, '.', '_' or '-'")
        if self.role not in _ROLES:
            raise ConfigError(f"--role: {self.role!r} is neither {' nor '.join(_ROLES)}")
        if self.role == "observer" and (not self.cluster or self.node_id in self.cluster):
            raise ConfigError(f"--cluster: an observer names nodes of the cluster to follow, and not itself ({self.node_id})")
        if self.role == "voter" and self.cluster and self.node_id not in self.cluster:
            raise ConfigError(f"--cluster: this node, {self.node_id}, is not in it ({', '.join(self.cluster)})")
        if len(self.cluster) > NODES_MAX:
            raise ConfigError(f"--cluster: at most {NODES_MAX} nodes")
        if len(set(self.cluster.values())) != len(self.cluster):
            raise ConfigError("--cluster: two nodes have the same address")
        if self.http.port and self.http.port == self.raft.port and self.http.host == self.raft.host:
            raise ConfigError("--http and --raft: the same address")
        if self.log_format not in LOG_FORMATS:
            raise ConfigError(f"--log-format: {self.log_format!r} is neither {' nor '.join(LOG_FORMATS)}")
        for option, url in (("--alert-webhook", self.alert_webhook), ("--otlp-endpoint", self.otlp_endpoint)):
            if url and not re.match(r"https?://[^/]", url):
                raise ConfigError(f"{option}: must be a URL that begins with http:// or https://")
        if self.blob_bucket and not _BUCKET.fullmatch(self.blob_bucket):
            raise ConfigError("--blob-bucket: must be s3://BUCKET or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL_S3 names the server")
        if self.blob_bucket and find_spec("boto3") is None:
            raise ConfigError("--blob-bucket: needs boto3: pip install 'taskquorum[s3]'")
        if bool(self.alert_webhook) != bool(self.alert_secret):
            raise ConfigError("--alert-webhook and --alert-secret (better TASKQUORUM_ALERT_SECRET): set both or neither")
        check_admin_tokens(self.admin_token)
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("--tls-cert and --tls-key: set both or neither")
        if self.tls_ca is not None and self.tls_cert is None:
            raise ConfigError("--tls-ca: needs the node's own certificate too, --tls-cert and --tls-key")
        if self.insecure or self.access == "tokens":
            return
        for option, address in (("--http", self.http), ("--raft", self.raft)):
            if not address.loopback:
                raise ConfigError(
                    f"{option}: {address} is reachable from other machines and there is no access control: "
                    "set --admin-token-file (docs/access.md), use a loopback address, or --insecure (TASKQUORUM_INSECURE=1) in "
                    "a network that you trust"
                )


def check_admin_tokens(text: str) -> None:
    """Raises ConfigError unless each line is a token."""
    if not all(len(token) >= SECRET_MIN and _SECRET.fullmatch(token) for token in text.splitlines()):
        raise ConfigError(
            f"--admin-token-file: {SECRET_MIN} printable characters or more on each line, as `openssl rand -hex 32` makes them"
        )


def load_config(flags: Mapping[str, str], environ: Mapping[str, str], file: Path | None = None) -> Config:
    """The configuration of one node. Raises ConfigError."""
    if file is None and environ.get("TASKQUORUM_CONFIG", "").strip():
        file = Path(environ["TASKQUORUM_CONFIG"].strip())
    config_file = ConfigFile(file, SETTINGS, _TABLES)
    settings = dict(config_file.settings)
    for name in VARIABLES:
        value = environ.get(f"TASKQUORUM_{name.upper()}")
        if value is not None:
            # An environment file that was saved on Windows leaves a carriage return at each end.
            settings[name] = value.strip()
    settings.update(flags)
    try:
        config = _config(settings, environ, config_file)
        config.validate()
    except ConfigError as error:
        option = _OPTION.match(str(error))
        name = option.group(1).replace("-", "_") if option else ""
        if name in config_file.settings and settings.get(name) is config_file.settings[name]:
            raise config_file.error_at("", name, str(error)) from error
        raise
    if config.node:
        _check_node(config, config_file)
    return config


def _config(settings: dict[str, Any], environ: Mapping[str, str], config_file: ConfigFile) -> Config:
    _apply_container_variables(settings, environ)
    cluster = parse_cluster(settings.get("cluster", ""))
    node_id = str(settings.get("node_id") or "node-1")
    raft_port = _port(environ.get("RAFT_PORT", str(DEFAULT_RAFT_PORT)), "RAFT_PORT")
    files = ("jwt_key", "tls_cert", "tls_key", "tls_ca", "admin_token_file")
    return Config(
        node_id=node_id,
        data_dir=Path(str(settings.get("data_dir") or f"./{node_id}-data")),
        http=_address(str(settings.get("http") or DEFAULT_HTTP), "--http"),
        raft=_address(str(settings.get("raft") or f"127.0.0.1:{raft_port}"), "--raft"),
        raft_advertise=cluster.get(node_id, ""),
        cluster=cluster,
        role=str(settings.get("role") or "voter"),
        insecure=_boolean(settings.get("insecure", False), "--insecure"),
        ready_as_json=_boolean(settings.get("json", False), "--json") or settings.get("log_format") == "json",
        snapshot_rate_mib=_number(settings.get("snapshot_rate_mib", SNAPSHOT_RATE_MIB), "--snapshot-rate-mib", 1, 100_000),
        log_format=str(settings.get("log_format") or "text"),
        alert_webhook=str(settings.get("alert_webhook") or ""),
        alert_secret=str(settings.get("alert_secret") or ""),
        alerts=limits_from(settings.get("alerts", {}), config_file.error_at),
        small=_boolean(settings.get("small", False), "--small"),
        allow_skip_time=_boolean(settings.get("allow_skip_time", False), "--allow-skip-time"),
        blob_bucket=str(settings.get("blob_bucket") or ""),
        otlp_endpoint=str(settings.get("otlp_endpoint") or ""),
        node=settings.get("node", {}),
        admin_token=_read_admin_tokens(settings),
        **{name: Path(str(settings[name])) for name in files if settings.get(name)},
    )


def _check_node(config: Config, config_file: ConfigFile) -> None:
    """Raises ConfigError for a member of `[node]` that the node would refuse, with its line."""
    from taskquorum_server import _native

    text = config.to_native("127.0.0.1:1")
    try:
        _native.check_config(text)
    except _native.NativeError as error:
        member, problem = member_at(json.loads(text), str(error))
        raise config_file.error_at("node", member, problem) from error


def _read_admin_tokens(settings: Mapping[str, Any]) -> str:
    """The first administrator's token, which stands in the environment or in a file: arguments can be seen by all users."""
    file = settings.get("admin_token_file")
    return read_admin_tokens(Path(str(file))) if file else str(settings.get("admin_token") or "")


def read_admin_tokens(file: Path) -> str:
    """The tokens in a file, one a line. Raises ConfigError."""
    try:
        lines = [line.strip() for line in read_text(file).splitlines()]
    except (OSError, ValueError) as error:
        raise ConfigError(f"--admin-token-file: {file} cannot be read: {error}") from error
    tokens = "\n".join(line for line in lines if line)
    if not tokens:
        raise ConfigError(f"--admin-token-file: {file} is empty")
    return tokens


def _apply_container_variables(settings: dict[str, Any], environ: Mapping[str, str]) -> None:
    """The variables for containers: host names are node ids, and each listens on `RAFT_PORT`."""
    if "node_id" not in settings and environ.get("NODE_ID"):
        settings["node_id"] = environ["NODE_ID"]
    port = _port(environ.get("RAFT_PORT", str(DEFAULT_RAFT_PORT)), "RAFT_PORT")
    names = [name.strip() for name in environ.get("CLUSTER_NODES", "").split(",") if name.strip()]
    size = environ.get("CLUSTER_SIZE", "")
    if "cluster" not in settings and not names and size:
        names = _stateful_set_nodes(settings, size)
    if "cluster" not in settings and names:
        settings["cluster"] = ",".join(name if "=" in name else f"{_label(name)}={_with_port(name, port)}" for name in names)
        if len(names) > 1 or size:
            settings.setdefault("raft", f"0.0.0.0:{port}")


def _stateful_set_nodes(settings: dict[str, Any], size: str) -> list[str]:
    """The `size` first pods of a Kubernetes StatefulSet, from this pod's host name: `name-0.service…`.

    They bootstrap the cluster together. A later pod lists them and itself, and waits until it is added, so `size` need not change
    when the StatefulSet is scaled.
    """
    if not size.isdigit() or not 0 < int(size) <= NODES_MAX:
        raise ConfigError(f"CLUSTER_SIZE: a number from 1 to {NODES_MAX}")
    host = socket.getfqdn()
    label, _, domain = host.partition(".")
    match = _STATEFUL.fullmatch(label)
    if match is None:
        raise ConfigError(f"CLUSTER_SIZE: the host name {label!r} does not end in a number as in a StatefulSet; use --cluster")
    settings.setdefault("node_id", label)
    suffix = f".{domain}" if domain else ""
    founders = [f"{match.group(1)}-{number}{suffix}" for number in range(int(size))]
    own_name = f"{label}{suffix}"
    return founders if own_name in founders else [*founders, own_name]


def _label(host: str) -> str:
    return host.partition(":")[0].partition(".")[0]


def _with_port(host: str, port: int) -> str:
    return host if ":" in host else f"{host}:{port}"


def parse_cluster(value: Any) -> dict[str, str]:
    """`a=host:port,b=host:port`, or a TOML table."""
    if isinstance(value, dict):
        pairs = [(str(name), str(address)) for name, address in value.items()]
    else:
        pairs = []
        for item in str(value).split(","):
            if item.strip():
                name, separator, address = item.strip().partition("=")
                if not separator:
                    raise ConfigError(f"--cluster: {item.strip()!r} is not NODE=HOST:PORT")
                pairs.append((name.strip(), address.strip()))
    cluster: dict[str, str] = {}
    for name, address in pairs:
        if name in cluster:
            raise ConfigError(f"--cluster: {name} is listed twice")
        if not _NODE_ID.fullmatch(name):
            raise ConfigError(f"--cluster: {name!r} is not a node id")
        if _address(address, "--cluster").port == 0:
            raise ConfigError(f"--cluster: {name} needs a port")
        cluster[name] = address
    return cluster


def _number(value: Any, option: str, low: int, high: int) -> int:
    text = str(value)
    if not (text.isascii() and text.isdigit()) or not low <= int(text) <= high:
        raise ConfigError(f"{option}: {text!r} is not a number from {low} to {high}")
    return int(text)


def _port(text: str, option: str) -> int:
    if not (text.isascii() and text.isdigit()) or int(text) > 65_535:
        raise ConfigError(f"{option}: {text!r} is not a port")
    return int(text)


def _address(text: str, option: str) -> Address:
    host, found, port = text.rpartition(":")
    if not found or not host:
        raise ConfigError(f"{option}: {text!r} is not HOST:PORT")
    return Address(host.removeprefix("[").removesuffix("]"), _port(port, option))


def _boolean(value: Any, option: str) -> bool:
    if isinstance(value, bool):
        return value
    text = str(value).lower()
    if text in _TRUE or text in _FALSE:
        return text in _TRUE
    raise ConfigError(f"{option}: {value!r} is neither true nor false")
