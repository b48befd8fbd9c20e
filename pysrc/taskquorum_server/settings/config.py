"""Loads and validates a node's configuration. Flags override environment variables, which override the TOML file.

A setting has the same name in all three. Its environment variable is `TASKQUORUM_` followed by the name in upper case, and
`TASKQUORUM_CONFIG` gives the path of the file. Containers can also use `NODE_ID`, `CLUSTER_NODES`, `RAFT_PORT` and
`CLUSTER_SIZE`. `load_config` reads and checks all settings once, at startup.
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
from urllib.parse import urlsplit

from taskquorum.errors import ConfigError
from taskquorum_server.alerts.rules import Limits, limits_from
from taskquorum_server.auth import sign_in_settings
from taskquorum_server.auth.access import SECRET_MIN
from taskquorum_server.auth.browsers import allowed_entry
from taskquorum_server.process.client_limits import STREAMS_MAX, TENANT_STREAMS_MAX
from taskquorum_server.settings import cluster_demands, setting_ranges
from taskquorum_server.settings.config_file import ConfigFile, member_at, read_text
from taskquorum_server.settings.node_ids import NODE_ID, tls_problem

DEFAULT_HTTP: Final = "127.0.0.1:8080"
DEFAULT_RAFT_PORT: Final = 5000
NODES_MAX: Final = 101
SNAPSHOT_RATE_MIB: Final = 32
PEER_SECRETS_MAX: Final = 16
STREAMS_SETTING_MAX: Final = 1_000_000
_SECRET = re.compile(r"[!-~]+")
_STATEFUL = re.compile(r"(.*)-(\d+)")
_BUCKET = re.compile(r"s3://[A-Za-z0-9._-]{3,255}(/[!-~]*)?")
_OPTION = re.compile(r"--([a-z-]+): ")
SETTINGS: Final = (
    "node_id", "data_dir", "role", "http", "raft", "cluster", "insecure", "json", "node", "snapshot_rate_mib",
    "admin_token", "admin_token_file", "peer_secret", "peer_secret_file",
    "jwt_key", "jwt_issuer", "tls_cert", "tls_key", "tls_ca", "allowed_hosts",
    "log_format", "alert_webhook", "alert_secret", "alerts", "otlp_endpoint", "small", "allow_skip_time", "blob_bucket",
    "streams_max", "tenant_streams_max", "memory_bytes", *sign_in_settings.SETTINGS,
)  # fmt: skip
_TABLES: Final = ("node", "alerts")
"""Settings that can only be given in the configuration file."""
VARIABLES: Final = tuple(name for name in SETTINGS if name not in (*_TABLES, "json"))
"""Settings that can be given as environment variables."""
_CONTAINERS: Final = {"cluster": dict, "oidc_roles": dict, "allowed_hosts": list, "jwt_issuer": list, "oidc_scopes": list}
"""The settings that the file may give as a table or an array instead of a string."""
_NUMBERS: Final = ("snapshot_rate_mib", "streams_max", "tenant_streams_max", "memory_bytes")
MEMORY_BYTES_MIN: Final = 160 << 20
MEMORY_BYTES_MAX: Final = 1 << 50
LOG_FORMATS: Final = ("text", "json")
LOG_LEVELS: Final = ("DEBUG", "INFO", "WARNING", "WARN", "ERROR", "CRITICAL", "FATAL", "NOTSET")
_ROLES: Final = ("voter", "observer")
_TRUE = frozenset({"1", "true", "yes", "on"})
_FALSE = frozenset({"0", "false", "no", "off", ""})


@dataclass(frozen=True, slots=True)
class Address:
    """A `host:port` address. IPv6 hosts are written in brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def loopback(self) -> bool:
        """Whether the address is only reachable from this machine."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False


@dataclass(frozen=True, slots=True)
class Config:
    """The configuration of one node."""

    node_id: str
    data_dir: Path
    http: Address
    raft: Address
    """Address on which this node listens for other nodes."""
    raft_advertise: str
    """`host:port` at which other nodes connect to this one. If empty, the bound address is used."""
    cluster: Mapping[str, str]
    """Raft address by node id for the nodes of a new cluster, or for the nodes that an observer follows. Empty for one node."""
    role: str = "voter"
    """`voter` or `observer`. An observer does not vote. It follows the committed log and serves reads, polls and watches."""
    insecure: bool = False
    """Whether to allow non-loopback addresses without access control."""
    admin_token: str = field(default="", repr=False)
    """Initial administrator tokens, one per line, or "" for none. They must be the same on every node."""
    admin_token_file: Path | None = None
    """File that holds the administrator tokens. It is reloaded when it changes."""
    peer_secret: str = field(default="", repr=False)
    """Secrets with which the nodes prove to each other that they belong to the cluster, one per line, or "" for none."""
    peer_secret_file: Path | None = None
    """File that holds those secrets. It is reloaded when it changes."""
    jwt_key: Path | None = None
    """File with the public keys used to verify JWTs."""
    jwt_issuer: tuple[str, ...] = ()
    """Accepted values of a JWT's `iss` claim."""
    sign_in: sign_in_settings.SignInSettings | None = None
    """The `oidc_*` settings, or None if people cannot sign in."""
    allowed_hosts: tuple[str, ...] = ()
    """Additional host names and origins that browsers may use (see `auth/browsers.py`)."""
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    """The cluster's own CA, with which nodes authenticate each other, including on the Raft port. If None, the certificate is
    only used for HTTP and must be issued by a CA that the system trusts.
    """
    ready_as_json: bool = False
    snapshot_rate_mib: int = SNAPSHOT_RATE_MIB
    """Maximum rate at which this node sends snapshots, in MiB per second."""
    streams_max: int = STREAMS_MAX
    """Maximum number of open output streams. On the leader, this includes the streams that other nodes relay."""
    tenant_streams_max: int = TENANT_STREAMS_MAX
    """Maximum number of open output streams of one tenant."""
    memory_bytes: int | None = None
    """Memory that the process may use. None stands for the container's limit, or else the machine's memory."""
    log_format: str = "text"
    """`text` or `json`. With `json`, every line that the process writes is a JSON object."""
    alert_webhook: str = field(default="", repr=False)
    """URL that is notified when alerts start and stop firing, or "" for none."""
    alert_secret: str = field(default="", repr=False)
    """Secret used to sign the webhook's requests (see `webhook.signature`)."""
    alerts: Limits = field(default_factory=Limits)
    """Alert thresholds, from the TOML table `[alerts]`."""
    small: bool = False
    """Whether to delay compiling the scheduler's kernels, if they are not compiled yet, until the workload needs them."""
    allow_skip_time: bool = False
    """Whether an administrator may advance cluster time through this node. Intended for tests."""
    blob_bucket: str = ""
    """`s3://bucket/prefix` in which new blobs are stored. If empty, they are stored on the nodes."""
    otlp_endpoint: str = field(default="", repr=False)
    """URL of the OTLP/HTTP receiver for traces. If empty, tracing is off."""
    node: Mapping[str, Any] = field(default_factory=dict)
    """Settings from the TOML table `[node]`, which are passed unchanged to `runtime::Config`."""

    @property
    def access(self) -> str:
        """The access mode: `tokens` with access control, otherwise `loopback`, or `insecure` if other machines can connect."""
        if self.admin_token or self.jwt_key is not None or self.sign_in is not None:
            return "tokens"
        return "loopback" if self.http.loopback and self.raft.loopback else "insecure"

    def to_native(self, http: str, demands: cluster_demands.Demands | None = None, disk_bytes: int = 0) -> bytes:
        """Returns the JSON configuration for `_native.Node`. `http` is the address at which clients can reach the node."""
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
                "has_bucket": bool(self.blob_bucket),
                "disk_bytes": disk_bytes,
                "cluster": [{"node_id": name, "address": address} for name, address in self.cluster.items()],
                "access": cluster_demands.for_native(self.access == "tokens", self.peer_secret.splitlines(), demands),
                **self._nodes_tls(),
            }
        ).encode()

    def _nodes_tls(self) -> dict[str, Any]:
        if self.tls_ca is None:
            return {}
        return {"tls": {"ca": str(self.tls_ca), "certificate": str(self.tls_cert), "key": str(self.tls_key)}}

    def validate(self) -> None:
        """Checks that the settings are valid and consistent. Raises a ConfigError that names the option."""
        if not NODE_ID.fullmatch(self.node_id):
            raise ConfigError(f"--node-id: must have 1 to 255 letters, digits, '.', '_' or '-', got {self.node_id!r}")
        if self.role not in _ROLES:
            raise ConfigError(f"--role: must be {' or '.join(_ROLES)}, got {self.role!r}")
        if self.role == "observer" and (not self.cluster or self.node_id in self.cluster):
            raise ConfigError(
                f"--cluster: for an observer, list the nodes that it should follow, without the observer itself ({self.node_id})"
            )
        if self.role == "voter" and self.cluster and self.node_id not in self.cluster:
            raise ConfigError(
                f"--cluster: the list ({', '.join(self.cluster)}) does not include this node, {self.node_id}. Add it, or "
                "correct --node-id."
            )
        if len(self.cluster) > NODES_MAX:
            raise ConfigError(f"--cluster: must list at most {NODES_MAX} nodes, got {len(self.cluster)}")
        if len(set(self.cluster.values())) != len(self.cluster):
            raise ConfigError("--cluster: two nodes have the same address. Give each node its own host or port.")
        if self.http.port and self.http.port == self.raft.port and self.http.host == self.raft.host:
            raise ConfigError(f"--http and --raft: both are set to {self.http}. Use a different port for one of them.")
        if self.log_format not in LOG_FORMATS:
            raise ConfigError(f"--log-format: must be {' or '.join(LOG_FORMATS)}, got {self.log_format!r}")
        for option, url in (("--alert-webhook", self.alert_webhook), ("--otlp-endpoint", self.otlp_endpoint)):
            if url and not _is_http_url(url):
                # The value is not shown, because it may hold a secret.
                raise ConfigError(f"{option}: must be a URL that begins with http:// or https:// and has a valid host and port")
        if self.blob_bucket and not _BUCKET.fullmatch(self.blob_bucket):
            raise ConfigError(
                "--blob-bucket: must be s3://BUCKET or s3://BUCKET/PREFIX. To choose the server, set AWS_ENDPOINT_URL_S3."
            )
        if self.blob_bucket and find_spec("boto3") is None:
            raise ConfigError("--blob-bucket: boto3 is not installed. Install it with: pip install 'taskquorum[s3]'")
        if self.blob_bucket:
            from taskquorum_server.features.blobs import bucket  # Imported late because it loads the native module.

            bucket.check_settings()
        if bool(self.alert_webhook) != bool(self.alert_secret):
            raise ConfigError(
                "--alert-webhook and --alert-secret: set both or neither. Prefer TASKQUORUM_ALERT_SECRET for the secret."
            )
        check_secrets(self.admin_token, "--admin-token-file")
        check_peer_secrets(self.peer_secret, self.admin_token)
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("--tls-cert and --tls-key: set both or neither")
        if self.tls_ca is not None and self.tls_cert is None:
            raise ConfigError("--tls-ca: requires this node's own certificate. Set --tls-cert and --tls-key too.")
        if self.jwt_issuer and self.jwt_key is None:
            raise ConfigError("--jwt-issuer: has no effect without the issuer's public keys; set --jwt-key too")
        if self.jwt_key is not None and not self.jwt_issuer:
            raise ConfigError(
                "--jwt-key: requires --jwt-issuer, because a login service can sign for several issuers with the same keys. "
                "Set it to the claim iss of the JWTs that this cluster should accept."
            )
        # Check that the node ids can be used in TLS certificates. This is only an error if there are peers. A single node just
        # gets a warning, because it connects to no one and an existing node cannot change its id.
        if self.tls_ca is not None and self.cluster.keys() - {self.node_id}:
            for name in (self.node_id, *self.cluster):
                if problem := tls_problem(name):
                    raise ConfigError(f"{'--node-id' if name == self.node_id else '--cluster'}: {problem}")
        if self.insecure or self.access == "tokens":
            return
        for option, address in (("--http", self.http), ("--raft", self.raft)):
            if not address.loopback:
                raise ConfigError(
                    f"{option}: {address} is reachable from other machines and there is no access control. Set "
                    "--admin-token-file (see docs/operations/access.md) or use a loopback address. In a trusted network, "
                    "you can pass --insecure (TASKQUORUM_INSECURE=1) instead."
                )


def _is_http_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return (
            url.startswith(("http://", "https://")) and parts.port != 0 and re.fullmatch(r"\S+", parts.hostname or "") is not None
        )
    except ValueError:
        return False


def check_secrets(text: str, option: str) -> None:
    """Raises ConfigError unless each line is a valid token or secret."""
    for secret in text.splitlines():
        if len(secret) < SECRET_MIN or not _SECRET.fullmatch(secret) or not any(map(str.isalnum, secret)):
            raise ConfigError(
                f"{option}: each line must have at least {SECRET_MIN} printable characters and no spaces, and cannot be a "
                "comment. Generate one with `openssl rand -hex 32`."
            )


def check_peer_secrets(text: str, admin_token: str) -> None:
    """Raises ConfigError unless each line is a valid secret that is not an administrator's token too."""
    check_secrets(text, "--peer-secret-file")
    secrets = text.splitlines()
    if len(secrets) > PEER_SECRETS_MAX // 2:
        raise ConfigError(f"--peer-secret-file: must have at most {PEER_SECRETS_MAX // 2} lines, got {len(secrets)}")
    if set(secrets) & set(admin_token.splitlines()):
        raise ConfigError("--peer-secret-file: must differ from the administrator's token, which clients know")


def load_config(flags: Mapping[str, str], environ: Mapping[str, str], file: Path | None = None) -> Config:
    """Builds and validates a node's configuration from flags, the environment and the file. Raises ConfigError."""
    if file is None and environ.get("TASKQUORUM_CONFIG", "").strip():
        file = Path(environ["TASKQUORUM_CONFIG"].strip())
    config_file = ConfigFile(file, SETTINGS, _TABLES)
    _check_file(config_file)
    if (level := environ.get("TASKQUORUM_LOG", "INFO")).upper() not in LOG_LEVELS:
        raise ConfigError(f"TASKQUORUM_LOG must be debug, info, warning or error, got {level!r}")
    settings = dict(config_file.settings)
    for name in VARIABLES:
        value = environ.get(f"TASKQUORUM_{name.upper()}")
        if value is not None:
            # An environment file saved on Windows leaves a carriage return at the end of each value.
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


def _check_file(config_file: ConfigFile) -> None:
    """Raises a ConfigError with a line number if a value has the wrong type, is in the wrong table or is out of range."""
    for name, value in config_file.settings.items():
        if name in _TABLES:
            continue
        containers = _CONTAINERS.get(name, str)
        is_number = isinstance(value, int) and not isinstance(value, bool) and name in ("node_id", *_NUMBERS)
        is_switch = name in ("insecure", "json", "small", "allow_skip_time")
        if not (isinstance(value, str | containers) or is_number or is_switch):
            wanted = {"cluster": "a table [cluster] with one line per node", **dict.fromkeys(_NUMBERS, "a whole number")}
            problem = f"{name} must be {wanted.get(name, 'a string in quotes')}, got a value of type {type(value).__name__}"
            raise config_file.error_at("", name, problem)
    for table in (*_TABLES, "cluster", "oidc_roles"):
        members = config_file.settings.get(table)
        for name, value in members.items() if isinstance(members, dict) else ():
            # In TOML, a top-level setting that is written below a table header becomes part of that table. Report this mistake,
            # unless the name is valid there: `snapshot_rate_mib` in `[node]`, or the name of a node or a role.
            is_node_address = table == "cluster" and isinstance(value, str) and name not in ("http", "raft") and ":" in value
            is_role = table == "oidc_roles" and isinstance(value, dict)
            if name in SETTINGS and name != "snapshot_rate_mib" and not is_node_address and not is_role:
                raise config_file.error_at(table, name, f"{name} does not belong in this table; move it above the first table")
            if table in _TABLES and (wrong := setting_ranges.problem(table, name, value)):
                raise config_file.error_at(table, name, wrong)


def _config(settings: dict[str, Any], environ: Mapping[str, str], config_file: ConfigFile) -> Config:
    _apply_container_variables(settings, environ)
    cluster = parse_cluster(settings.get("cluster", ""))
    node_id = str(settings.get("node_id", "")) or "node-1"
    raft_port = _port(environ.get("RAFT_PORT", str(DEFAULT_RAFT_PORT)), "RAFT_PORT")
    files = ("jwt_key", "tls_cert", "tls_key", "tls_ca", "admin_token_file", "peer_secret_file")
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
        streams_max=_number(settings.get("streams_max", STREAMS_MAX), "--streams-max", 2, STREAMS_SETTING_MAX),
        tenant_streams_max=_number(
            settings.get("tenant_streams_max", TENANT_STREAMS_MAX), "--tenant-streams-max", 1, STREAMS_SETTING_MAX
        ),
        memory_bytes=_memory_bytes(settings.get("memory_bytes", "")),
        log_format=str(settings.get("log_format") or "text"),
        alert_webhook=str(settings.get("alert_webhook") or ""),
        alert_secret=str(settings.get("alert_secret") or ""),
        alerts=limits_from(settings.get("alerts", {}), config_file.error_at),
        small=_boolean(settings.get("small", False), "--small"),
        allow_skip_time=_boolean(settings.get("allow_skip_time", False), "--allow-skip-time"),
        blob_bucket=str(settings.get("blob_bucket") or ""),
        otlp_endpoint=str(settings.get("otlp_endpoint") or ""),
        jwt_issuer=_items(settings.get("jwt_issuer", "")),
        sign_in=sign_in_settings.sign_in_settings(settings),
        allowed_hosts=tuple(map(allowed_entry, _items(settings.get("allowed_hosts", "")))),
        node=settings.get("node", {}),
        admin_token=_secrets(settings, "admin_token"),
        peer_secret=_secrets(settings, "peer_secret"),
        **{name: Path(str(settings[name])) for name in files if settings.get(name)},
    )


def _check_node(config: Config, config_file: ConfigFile) -> None:
    """Raises a ConfigError with a line number if the native node would reject a setting in `[node]`."""
    from taskquorum_server import _native

    text = config.to_native("127.0.0.1:1")
    try:
        _native.check_config(text)
    except _native.NativeError as error:
        member, problem = member_at(json.loads(text), str(error))
        raise config_file.error_at("node", member, problem) from error


def _secrets(settings: Mapping[str, Any], name: str) -> str:
    """Returns the lines of the setting `name`, or of its file.

    There is no command-line flag for the secrets themselves, because other users of the machine can see a process's arguments.
    """
    file = settings.get(f"{name}_file")
    return read_secrets(Path(str(file)), f"--{name.replace('_', '-')}-file") if file else str(settings.get(name) or "")


def read_secrets(file: Path, option: str) -> str:
    """Returns the tokens or secrets in a file, one per line. Raises ConfigError."""
    try:
        lines = [line.strip() for line in read_text(file).splitlines()]
    except (OSError, ValueError) as error:
        raise ConfigError(f"{option}: {file} cannot be read: {error}. Check the path and its permissions.") from error
    secrets = "\n".join(line for line in lines if line)
    if not secrets:
        raise ConfigError(f"{option}: {file} is empty. Write the output of `openssl rand -hex 32` to it.")
    return secrets


def _apply_container_variables(settings: dict[str, Any], environ: Mapping[str, str]) -> None:
    """Applies the container variables. Host names become node ids, and every node listens on `RAFT_PORT`."""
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
            settings.setdefault("raft", str(Address(_all_interfaces(), port)))


def _all_interfaces() -> str:
    """Returns `::` if a socket bound to it accepts both IPv6 and IPv4, and `0.0.0.0` otherwise."""
    try:
        with socket.socket(socket.AF_INET6) as probe:
            return "0.0.0.0" if probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY) else "::"
    except OSError:
        return "0.0.0.0"


def _stateful_set_nodes(settings: dict[str, Any], size: str) -> list[str]:
    """Returns the host names of the first `size` pods of a Kubernetes StatefulSet, derived from this pod's host name.

    Those pods bootstrap the cluster together. A later pod appends its own name and waits to be added, so `size` does not have to
    change when the StatefulSet is scaled.
    """
    if not size.isdigit() or not 0 < int(size) <= NODES_MAX:
        raise ConfigError(f"CLUSTER_SIZE: must be a number from 1 to {NODES_MAX}, got {size!r}")
    host = socket.getfqdn()
    label, _, domain = host.partition(".")
    match = _STATEFUL.fullmatch(label)
    if match is None:
        raise ConfigError(
            f"CLUSTER_SIZE: only works in a StatefulSet, but the host name {label!r} does not end in a number. Use "
            "--cluster instead."
        )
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
    """Parses `a=host:port,b=host:port` or a TOML table into addresses by node id."""
    if isinstance(value, dict):
        pairs = [(str(name), str(address)) for name, address in value.items()]
    else:
        pairs = []
        for item in str(value).split(","):
            if item.strip():
                name, separator, address = item.strip().partition("=")
                if not separator:
                    raise ConfigError(f"--cluster: each entry must have the form NODE=HOST:PORT, got {item.strip()!r}")
                pairs.append((name.strip(), address.strip()))
    cluster: dict[str, str] = {}
    for name, address in pairs:
        if name in cluster:
            raise ConfigError(f"--cluster: {name} is listed twice. Give each node its own id.")
        if not NODE_ID.fullmatch(name):
            raise ConfigError(f"--cluster: a node id must have 1 to 255 letters, digits, '.', '_' or '-', got {name!r}")
        if _address(address, "--cluster").port == 0:
            raise ConfigError(f"--cluster: {name} needs a port other than 0, so that the other nodes can connect to it")
        cluster[name] = address
    return cluster


def _items(value: Any) -> tuple[str, ...]:
    """Parses a TOML array or a comma-separated string."""
    items = value if isinstance(value, list) else str(value).split(",")
    return tuple(filter(None, (str(item).strip() for item in items)))


def _number(value: Any, option: str, low: int, high: int) -> int:
    text = str(value)
    if not (text.isascii() and text.isdigit()) or not low <= int(text) <= high:
        raise ConfigError(f"{option}: must be a whole number from {low} to {high}, got {text!r}")
    return int(text)


def _memory_bytes(value: Any) -> int | None:
    return None if value == "" else _number(value, "--memory-bytes", MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)


def _port(text: str, option: str) -> int:
    if not (text.isascii() and text.isdigit()) or int(text) > 65_535:
        raise ConfigError(f"{option}: {text!r} is not a port; use a number from 0 to 65535")
    return int(text)


def _address(text: str, option: str) -> Address:
    host, found, port = text.rpartition(":")
    if not found or not host or "/" in host or "@" in host:
        text = re.sub(r"[^/]*@", "***@", text)
        raise ConfigError(f"{option}: {text!r} is not HOST:PORT; write it without a scheme, such as 127.0.0.1:8080 or [::]:8080")
    return Address(host.removeprefix("[").removesuffix("]"), _port(port, option))


def _boolean(value: Any, option: str) -> bool:
    if isinstance(value, bool):
        return value
    text = str(value).lower()
    if text in _TRUE or text in _FALSE:
        return text in _TRUE
    raise ConfigError(f"{option}: must be true or false, got {value!r}")
