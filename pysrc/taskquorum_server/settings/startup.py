"""Logs a node's effective settings at startup, and warns about likely mistakes."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping
from typing import Any

from taskquorum.common.logs import redacted
from taskquorum.common.release import release
from taskquorum.common.tls import Certificate, Ends, trusting
from taskquorum.errors import ConfigError
from taskquorum_server.settings import environment, node_ids, secret_urls
from taskquorum_server.settings.cluster_demands import NO_ACCESS_CONTROL, Demands, remembered
from taskquorum_server.settings.config import SETTINGS, VARIABLES, Config

LOG = logging.getLogger("taskquorum.server")
_SECRET = ("admin_token", "peer_secret", "alert_secret")
_SECRET_URLS = ("alert_webhook", "otlp_endpoint")


def effective_settings(config: Config) -> dict[str, str]:
    """Returns the effective settings by name, with secrets masked and unset values omitted."""
    settings = {}
    for name in SETTINGS:
        owner = config.sign_in if name.startswith("oidc_") else config
        value: Any = config.ready_as_json if name == "json" else owner and getattr(owner, name.removeprefix("oidc_"))
        if name == "oidc_roles" and value:
            value = ",".join(f"{role}={'+'.join(sorted(rights.scopes))}@{rights.tenant}" for role, rights in value.items())
        if name == "cluster":
            value = ",".join(f"{node}={address}" for node, address in value.items())
        if isinstance(value, tuple):
            value = ",".join(value)
        if name in _SECRET_URLS and value:
            value = secret_urls.shown(value)
        if name == "alerts":
            value = {key: getattr(value, key) for key in value.__struct_fields__}
        if value not in (None, "", False) and value != {}:
            settings[name] = "***" if name in _SECRET else redacted(str(value))
    return settings


def ends(config: Config) -> Ends:
    """Returns the expiry times of the configured certificates. Raises ConfigError if one has expired."""
    files = {"node": config.tls_cert, "authority": config.tls_ca}
    return Ends({kind: file for kind, file in files.items() if file is not None})


def warnings(config: Config, environ: Mapping[str, str], certificates: Ends) -> list[str]:
    """Returns warnings about settings that are probably mistakes."""
    texts = []
    for name, suggestion in environment.unknown_variables(environ, VARIABLES).items():
        texts.append(
            f"environment variable {name} is not a taskquorum setting and is ignored. "
            + (f"Did you mean {suggestion}?" if suggestion else "Correct or unset it.")
        )
    if config.tls_ca is not None and (problem := node_ids.tls_problem(config.node_id)):
        texts.append(f"no other node will be able to join: {problem}")
    if config.access == "tokens" and len(config.cluster) > 1 and config.tls_ca is None and not config.peer_secret:
        texts.append("a new cluster with access control will not form without --peer-secret-file or --tls-ca")
    certificate, expires = certificates.first()
    days = (expires - time.time()) / 86_400
    if certificate and days < config.alerts.certificate_days:
        texts.append(f"{certificate} expires in {days:.0f} days: renew it (docs/operations/troubleshooting.md)")
    return texts


def check(config: Config, environ: Mapping[str, str]) -> list[str]:
    """Reads every file that the node needs at startup and returns the warnings. Raises ConfigError if a file is unusable."""
    if config.tls_cert is not None and config.tls_key is not None:
        Certificate(config.tls_cert, config.tls_key)
    if config.tls_ca is not None:
        trusting(config.tls_ca)
    if config.jwt_key is not None:
        from taskquorum_server.auth.jwt_keys import JwtKeys

        JwtKeys(config.jwt_key, config.jwt_issuer)
    checked_demands(config)
    return warnings(config, environ, ends(config))


def checked_demands(config: Config) -> Demands | None:
    """Returns the cluster's demands as this node last saw them. Raises ConfigError if it lacks the access control for them."""
    demands = remembered(config.data_dir)
    if demands is not None and demands.access_control and config.access != "tokens":
        raise ConfigError(NO_ACCESS_CONTROL)
    return demands


def log_settings(config: Config, environ: Mapping[str, str], certificates: Ends) -> None:
    """Logs the settings and each warning, and keeps the secrets of the configured URLs out of later log lines."""
    for handler in logging.getLogger().handlers:
        handler.filters.insert(0, secret_urls.SecretUrlFilter(getattr(config, name) for name in _SECRET_URLS))
    settings = " ".join(f"{name}={value}" for name, value in effective_settings(config).items() if name != "alerts")
    LOG.info("taskquorum %s starts with %s", release(), settings)
    for warning in warnings(config, environ, certificates):
        LOG.warning("%s", warning)
