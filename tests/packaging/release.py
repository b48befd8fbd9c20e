"""Checks the release wheels for one interpreter as a user gets them: `python -m tests.packaging.release dist/release`.

It audits the libraries in the server's wheel, installs both wheels into an empty environment that has no compiler on its PATH,
measures the time until the first task has finished, and runs the demo. It needs only the standard library and `nm`.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path

GLIBC_MINOR_MAX = 28
FIRST_TASK_S_MAX = 60


def run(*command: str | Path, folder: Path, path: str) -> str:
    variables = {name: value for name, value in os.environ.items() if name not in ("CC", "CXX", "PYTHONPATH", "NUMBA_CACHE_DIR")}
    variables |= {"PATH": path, "XDG_CACHE_HOME": str(folder / "cache")}
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, f"{command} has failed:\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout


def audit(wheel: Path, folder: Path) -> None:
    """Checks with auditwheel that no library in the wheel needs a newer glibc than the release allows.

    maturin's own audit covers only the Rust library, whereas auditwheel also reads the Cython module. The scheduler's kernels
    need no check, because they link to no library.
    """
    subprocess.run([sys.executable, "-m", "venv", folder / "audit"], check=True, timeout=600)
    run(folder / "audit/bin/pip", "install", "auditwheel", folder=folder, path=os.defpath)
    shown = " ".join(run(folder / "audit/bin/auditwheel", "show", wheel, folder=folder, path=os.defpath).split())
    tag = re.search(r'platform tag: "manylinux_2_(\d+)_\w+"', shown)
    assert tag and int(tag[1]) <= GLIBC_MINOR_MAX, shown
    # auditwheel reads only the versions of symbols. A symbol that the linker's glibc lacks gets no version, and would pass.
    with zipfile.ZipFile(wheel) as archive:
        libraries = [archive.extract(name, folder / "libraries") for name in archive.namelist() if name.endswith(".so")]
    symbols = run("nm", "--dynamic", "--with-symbol-versions", *libraries, folder=folder, path=os.defpath)
    missing = re.findall(r" U (?!_?Py)(\w+)$", symbols, re.MULTILINE)
    assert not missing, f"{wheel.name} needs {missing}, so a part of it was compiled for a newer glibc"
    print(f"{wheel.name}: every library runs with glibc 2.{tag[1]}")


def use(wheels: list[Path], folder: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", folder / "empty"], check=True, timeout=600)
    programs = folder / "empty/bin"
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    began = time.monotonic()
    run(programs / "pip", "install", "--no-cache-dir", "--only-binary", ":all:", *wheels, folder=folder, path=str(programs))
    installed = time.monotonic()
    command = [programs / "taskquorum", "dev", "--http-port", port]
    with subprocess.Popen(command, cwd=folder, env={"PATH": str(programs)}, stdout=subprocess.DEVNULL) as cluster:
        try:
            client = f"Client('http://127.0.0.1:{port}')"
            program = f"from taskquorum import *; print({client}.submit(Task('sum', [1, 2]), wait=True).result)"
            assert run(programs / "python", "-c", program, folder=folder, path=str(programs)).split() == ["3"]
            finished = time.monotonic()
            cluster.terminate()
            cluster.wait(60)
        finally:
            cluster.kill()
    print(f"pip install: {installed - began:.0f} s; from its start to the first finished task: {finished - began:.0f} s")
    assert finished - began < FIRST_TASK_S_MAX
    loads = "from taskquorum_server.scheduling.kernels import library; assert library.load()"
    run(programs / "python", "-c", loads, folder=folder, path=str(programs))
    demo = json.loads(run(programs / "taskquorum", "demo", "--json", folder=folder, path=str(programs)))
    assert demo["failures"] == [], demo
    print("the wheel's kernels load, and the demo has passed")


def main(release: Path) -> None:
    (server,) = release.glob(f"taskquorum-*-cp{sys.version_info.major}{sys.version_info.minor}-*.whl")
    (client,) = release.glob("taskquorum_client-*.whl")
    with zipfile.ZipFile(client) as archive:
        assert {"taskquorum/py.typed", "taskquorum/responses.pyi"} <= set(archive.namelist())
    with tempfile.TemporaryDirectory() as folder:
        if sys.platform == "linux":
            audit(server, Path(folder))
        use([client, server], Path(folder))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
