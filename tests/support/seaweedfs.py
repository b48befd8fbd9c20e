"""Runs SeaweedFS as a private S3-compatible server for tests.

The server is only started in a network namespace that has nothing but loopback. Neither the server nor a client that searches for
credentials can therefore reach another host.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from tests.support.process import Process
from tests.support.skip import Skip
from tests.support.waiting import until

BUCKET = "blobs"
ENVIRONMENT = {
    "AWS_ENDPOINT_URL_S3": "http://127.0.0.1:8333",
    "AWS_ACCESS_KEY_ID": "tester",
    "AWS_SECRET_ACCESS_KEY": "of-this-test-alone",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def program() -> Path:
    """Returns the path of `weed`, from the PATH or from `make seaweedfs`. Raises Skip if it is not installed."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "taskquorum"
    found = shutil.which("weed") or shutil.which("weed", path=cache / "seaweedfs" / "bin")
    if found is None:
        raise Skip("SeaweedFS is not installed. Run `make seaweedfs`.")
    return Path(found)


def isolated(command: list[str]) -> list[str]:
    """Wraps a command so that it runs in a new network namespace with only loopback. Raises Skip if that is not possible."""
    unshare = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    line = [*unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if (
        not (shutil.which("unshare") and shutil.which("ip"))
        or subprocess.run([*line, "true"], check=False, timeout=120).returncode
    ):
        raise Skip("cannot create a network namespace. This test needs Linux with `unshare` and `ip`.")
    return [*line, "env", "TASKQUORUM_TEST_ISOLATED=1", *command]


def is_isolated() -> bool:
    """Whether this process was started by `isolated`."""
    return "TASKQUORUM_TEST_ISOLATED" in os.environ


class SeaweedFs(Process):
    """One server with one bucket; use it as a context manager."""

    def __init__(self, directory: Path) -> None:
        assert is_isolated()
        credentials = {"accessKey": ENVIRONMENT["AWS_ACCESS_KEY_ID"], "secretKey": ENVIRONMENT["AWS_SECRET_ACCESS_KEY"]}
        identity = {"name": "tester", "credentials": [credentials], "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        command = [str(program()), "server", f"-dir={directory}", "-ip=127.0.0.1", "-s3", f"-s3.config={directory / 's3.json'}"]
        command += ["-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=20", "-volume.preStopSeconds=0"]
        super().__init__([*command, "-master.peers=none"], directory / "weed.log")

    def start(self) -> None:
        import boto3
        from botocore.config import Config
        from botocore.exceptions import BotoCoreError, ClientError

        super().start()
        self.client: Any = boto3.session.Session().client("s3", config=Config(retries={"total_max_attempts": 1}))

        def takes_objects() -> bool:
            try:
                if not self.client.list_buckets()["Buckets"]:
                    self.client.create_bucket(Bucket=BUCKET)
                self.client.put_object(Bucket=BUCKET, Key="another-program/file", Body=os.urandom(1 << 16))
            except BotoCoreError, ClientError:
                return False
            return True

        until(takes_objects, "SeaweedFS accepts objects", 90)

    def stop(self) -> None:
        if self.alive:
            self.kill()

    def object_keys(self) -> set[str]:
        return {item["Key"] for item in self.client.list_objects_v2(Bucket=BUCKET).get("Contents", ())}
