"""Writes a .txt file for each .in file, which pins its dependencies to the versions installed in .venv.

To upgrade a package, run `.venv/bin/pip install --upgrade` for it and then `make lock`. Dependencies whose markers do not apply
to this platform and Python version are left out. On other systems, pip adds them as needed.
"""

from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

HERE = Path(__file__).resolve().parent


def wanted(file: Path) -> list[Requirement]:
    lines = (line.split("#")[0].strip() for line in file.read_text().splitlines())
    return [Requirement(line) for line in lines if line]


def closure(roots: list[Requirement]) -> dict[str, str]:
    """Returns the installed version of every package that `roots` require, directly or indirectly."""
    found: dict[str, str] = {}
    todo = list(roots)
    while todo:
        requirement = todo.pop()
        name = canonicalize_name(requirement.name)
        try:
            package = distribution(name)
        except PackageNotFoundError as error:
            raise SystemExit(f"{name} is not installed in this environment: install it, then lock again") from error
        seen = name in found
        found[name] = package.version
        for text in package.requires or []:
            child = Requirement(text)
            holds = child.marker is None or any(child.marker.evaluate({"extra": extra}) for extra in requirement.extras or {""})
            if holds and not (seen and canonicalize_name(child.name) in found):
                todo.append(child)
    return found


def main() -> None:
    runtime = closure(wanted(HERE / "runtime.in"))
    beside = {name: closure(wanted(HERE / f"{name}.in")) for name in ("dev", "image", "peers")}
    rest = {name: {k: v for k, v in pins.items() if k not in runtime} for name, pins in beside.items()}
    for name, pins in {"runtime": runtime, **rest}.items():
        head = f"# Written by `make lock` from {name}.in; do not edit.\n" + ("-r runtime.txt\n" if name in rest else "")
        body = "".join(f"{package}=={version}\n" for package, version in sorted(pins.items()))
        (HERE / f"{name}.txt").write_text(head + body)
        print(f"tools/requirements/{name}.txt: {len(pins)} packages")


if __name__ == "__main__":
    main()
