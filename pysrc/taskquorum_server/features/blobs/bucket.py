"""Blobs in an S3-compatible bucket. Every method waits for the network: they are for worker threads, and raise OSError.

Objects lie below the cluster's id, so clusters may share a bucket. Credentials, region and endpoint are found as all of AWS's
tools find them (`AWS_ACCESS_KEY_ID`, `AWS_ENDPOINT_URL_S3`, profiles, roles).
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from taskquorum_server._native import BLOB_CHUNK_BYTES_MAX

CONNECT_S: Final = 5
ANSWER_S: Final = 30
PARTS_AT_ONCE: Final = 4
"""Of one upload, 8 MiB each."""


class Bucket:
    """`url` is `s3://bucket/prefix`. The client is made on first use: it takes a second to load."""

    def __init__(self, url: str, cluster_id: Callable[[], int]) -> None:
        self.is_closed = False
        """Uploads end at their next part."""
        self._url, self._cluster_id = url, cluster_id
        self._bucket, _, self._prefix = url.removeprefix("s3://").partition("/")
        self._lock = threading.Lock()
        self._made: Any = None

    def put(self, path: Path, name: str) -> None:
        with self._client() as client:
            from boto3.s3.transfer import TransferConfig

            parts = TransferConfig(max_concurrency=PARTS_AT_ONCE, preferred_transfer_client="classic")
            client.upload_file(str(path), self._bucket, self._key(name), Config=parts, Callback=self._check_open)

    def read(self, name: str, start: int, stop: int) -> Iterator[bytes]:
        with self._client() as client:
            answer = client.get_object(Bucket=self._bucket, Key=self._key(name), Range=f"bytes={start}-{stop - 1}")
            with contextlib.closing(answer["Body"]) as body:
                if answer["ContentLength"] != stop - start:
                    raise OSError(f"{self._url}: {name} is shorter than {stop} bytes")
                yield from body.iter_chunks(BLOB_CHUNK_BYTES_MAX)

    def names(self) -> set[str]:
        with self._client() as client:
            pages = client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=self._key(""))
            return {item["Key"].removeprefix(self._key("")) for page in pages for item in page.get("Contents", ())}

    def delete(self, name: str) -> None:
        with self._client() as client:
            client.delete_object(Bucket=self._bucket, Key=self._key(name))

    def _key(self, name: str) -> str:
        return f"{self._prefix.strip('/')}/{self._cluster_id():016x}/{name}".lstrip("/")

    def _check_open(self, _: int) -> None:
        if self.is_closed:
            raise InterruptedError("the node is stopping")

    @contextlib.contextmanager
    def _client(self) -> Iterator[Any]:
        import boto3
        from boto3.exceptions import Boto3Error
        from botocore.config import Config
        from botocore.exceptions import BotoCoreError, ClientError

        try:
            with self._lock:
                if self._made is None:
                    limits = Config(connect_timeout=CONNECT_S, read_timeout=ANSWER_S, retries={"mode": "standard"})
                    self._made = boto3.session.Session().client("s3", config=limits)
            yield self._made
        except (Boto3Error, BotoCoreError, ClientError) as error:
            raise OSError(f"{self._url}: {error}") from error
