"""Writes the plain manifests in docker/kubernetes from the Helm chart: `python -m tools.manifests PATH_OF_HELM`."""

import subprocess
import sys
from pathlib import Path
from typing import Final

DOCKER: Final = Path(__file__).resolve().parents[1] / "docker"
FILES: Final = ("disruption.yaml", "network.yaml", "services.yaml", "statefulset.yaml")
VALUES: Final = "tokenSecret=taskquorum-access,peerSecret=taskquorum-peers"


def rendered(helm: str, name: str) -> str:
    """Returns the text that a file in docker/kubernetes must have."""
    command = [helm, "template", "taskquorum", str(DOCKER / "helm"), "--set", VALUES, "--show-only", f"templates/{name}"]
    lines = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()[1:]
    body = "".join(f"{line}\n" for line in lines if line and not line.startswith("# Source: "))
    return f"# `make manifests` generates this file from docker/helm.\n{body}"


if __name__ == "__main__":
    for file in FILES:
        (DOCKER / "kubernetes" / file).write_text(rendered(sys.argv[1], file))
