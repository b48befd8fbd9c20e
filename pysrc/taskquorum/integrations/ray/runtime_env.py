"""Reads the Ray runtime environment of a pool file."""

from __future__ import annotations

from typing import Any

from ray.runtime_env import RuntimeEnv

from taskquorum.pools.pool_file import PoolFile, read_variables


def read_runtime_env(pool: PoolFile) -> dict[str, Any]:
    """Returns `ray.runtime_env`, with local paths resolved from the pool file's directory. Raises `PoolFileError`."""
    section = pool.section.section("runtime_env")
    section.only(*sorted(name for name in RuntimeEnv.known_fields if not name.startswith("_ray")))

    def resolved(value: Any, *place: str | int) -> Any:
        if not isinstance(value, str) or "://" in value:
            return value
        path = (pool.path.parent / value).absolute()
        if not path.exists():
            raise section.error(f"{value!r} does not exist. Give a path relative to the pool file, or a URL", *place)
        return str(path)

    values = {key: value for key, value in section.plain().items() if value is not None}
    for key, value in values.items():
        if key == "env_vars":
            values[key] = read_variables(section.section(key))
        elif key == "py_modules" and isinstance(value, list):
            values[key] = [resolved(item, key, index) for index, item in enumerate(value)]
        elif key in ("working_dir", "pip", "uv") or (key == "conda" and str(value).endswith((".yml", ".yaml"))):
            values[key] = resolved(value, key)
        _validate(pool, {key: values[key]}, key)
    if pool.image is not None and "kubernetes" not in pool.root:
        raise pool.root.error("image is used only on Kubernetes. Remove it, or set ray.runtime_env.image_uri", "image")
    _validate(pool, values)
    return values


def _validate(pool: PoolFile, values: dict[str, Any], *place: str) -> None:
    try:
        RuntimeEnv(**values)
    except (ValueError, TypeError, OSError) as error:
        raise pool.section.error(f"Ray rejects the runtime environment: {error}", "runtime_env", *place) from None
