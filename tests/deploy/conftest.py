"""Fixtures that parse the files in docker/. The tests in this folder start no containers."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

DOCKER = Path(__file__).resolve().parents[2] / "docker"


@pytest.fixture(scope="session")
def image_environment() -> dict[str, str]:
    """The variables that the image sets."""
    text = (DOCKER / "Dockerfile").read_text().replace("\\\n", " ")
    lines = [line for line in text.splitlines() if line.startswith("ENV ")]
    return dict(re.findall(r"(\w+)=(\S+)", " ".join(lines)))


@pytest.fixture(scope="session")
def compose() -> dict[str, Any]:
    parsed: dict[str, Any] = yaml.safe_load((DOCKER / "compose.yaml").read_text())
    return parsed


@pytest.fixture(scope="session")
def manifests() -> dict[str, dict[str, Any]]:
    """Every Kubernetes object, by `Kind/name`. For a job, the name is its `generateName` prefix."""
    found = {}
    for file in sorted((DOCKER / "kubernetes").rglob("*.yaml")):
        for item in yaml.safe_load_all(file.read_text()):
            metadata = item.get("metadata", {})
            found[f"{item['kind']}/{metadata.get('name') or metadata.get('generateName', '')}"] = item
    return found
