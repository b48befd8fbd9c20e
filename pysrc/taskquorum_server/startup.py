"""What a node logs when it starts: its effective settings, and those that look like a mistake."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping
from typing import Any

from taskquorum.common.logs import redacted
from taskquorum.common.release import release
from taskquorum.common.tls import Certificate, Ends, trusting
from taskquorum_server import environment
from taskquorum_server.config import SETTINGS, VARIABLES, Config

LOG = logging.getLogger("taskquorum.server")
_SECRET = ("admin_token", "alert_secret")


def effective_settings(config: Config) -> dict[str, str]:
    """The effective settings, by name; secrets are masked, and what is not set is left out."""
    settings = {}
    for name in SETTINGS:
        value: Any = config.ready_as_json if name == "json" else getattr(config, name)
        if name == "cluster":
            value = ",".join(f"{node}={address}" for node, address in value.items())
        if name == "alerts":
            value = {key: getattr(value, key) for key in value.__struct_fields__}
        if value not in (None, "", False) and value != {}:
            settings[name] = "***" if name in _SECRET else redacted(str(value))
    return settings


def ends(config: Config) -> Ends:
    """When the certificates end. Raises ConfigError for one that has."""
    files = {"node": config.tls_cert, "authority": config.tls_ca}
    return Ends({kind: file for kind, file in files.items() if file is not None})


def warnings(config: Config, environ: Mapping[str, str], certificates: Ends) -> list[str]:
    """What is probably not as it was meant."""
    texts = []
    for name, suggestion in environment.unknown_variables(environ, VARIABLES).items():
        texts.append(f"environment variable {name} is no setting, ignored" + (f": was {suggestion} meant?" if suggestion else ""))
    certificate, expires = certificates.first()
    days = (expires - time.time()) / 86_400
    if certificate and days < config.alerts.certificate_days:
        texts.append(f"{certificate} expires in {days:.0f} days: renew it (docs/troubleshooting.md)")
    return texts


def check(config: Config, environ: Mapping[str, str]) -> list[str]:
    """Reads every file that the node would read at its start; returns the warnings. Raises ConfigError for one that cannot be
    used."""
    if config.tls_cert is not None and config.tls_key is not None:
        Certificate(config.tls_cert, config.tls_key)
    if config.tls_ca is not None:
        trusting(config.tls_ca)
    if config.jwt_key is not None:
        from taskquorum_server.auth.jwt_keys import JwtKeys

        JwtKeys(config.jwt_key)
    return warnings(config, environ, ends(config))


def log_settings(config: Config, environ: Mapping[str, str], certificates: Ends) -> None:
    """Logs the settings, once, and each warning."""
    settings = " ".join(f"{name}={value}" for name, value in effective_settings(config).items() if name != "alerts")
    LOG.info("taskquorum %s starts with %s", release(), settings)
    for warning in warnings(config, environ, certificates):
        LOG.warning("%s", warning)
