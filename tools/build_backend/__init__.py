"""The build backend (PEP 517, PEP 660), which prepares maturin's dependencies and then runs maturin.

A build works on a copy of the sources in the cache. The checkout therefore stays unchanged, and a new clone compiles only the
files that differ from the last build. `--config-settings kernels=true` includes the precompiled placement kernels.
"""

import os
import tempfile
import tomllib
from collections.abc import Mapping
from pathlib import Path

from tools.build_backend import archives, toolchain, wheel
from tools.build_backend.progress import Progress

Settings = Mapping[str, str] | None


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    """pip calls this first, so it reports missing tools before anything is compiled."""
    toolchain.check()
    if not _options(config_settings).kernels:
        return []
    project = tomllib.loads((toolchain.ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [requirement for requirement in project["dependencies"] if requirement.startswith("numba")]


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: Settings = None) -> str:
    import maturin

    os.environ.update(wheel.MATURIN_ENVIRONMENT)
    return str(maturin.prepare_metadata_for_build_wheel(metadata_directory))


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    return wheel.build(Path(wheel_directory), _options(config_settings), Progress(terminal=True)).name


get_requires_for_build_editable = get_requires_for_build_wheel
prepare_metadata_for_build_editable = prepare_metadata_for_build_wheel


def build_editable(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    with tempfile.TemporaryDirectory() as scratch:
        whole = Path(scratch, build_wheel(scratch, config_settings))
        return archives.editable(whole, toolchain.ROOT / "pysrc", Path(wheel_directory)).name


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    with tempfile.TemporaryDirectory() as scratch:
        return archives.sdist(Path(scratch, prepare_metadata_for_build_wheel(scratch)), Path(sdist_directory)).name


def _options(settings: Settings) -> wheel.Options:
    kernels = (settings or {}).get("kernels", "false").lower()
    if kernels not in ("true", "false"):
        raise SystemExit(f"taskquorum: the config setting `kernels` must be true or false, got {kernels!r}")
    return wheel.Options(kernels=kernels == "true")
