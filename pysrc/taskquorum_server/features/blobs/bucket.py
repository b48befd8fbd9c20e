"""Stores blobs in an S3-compatible bucket. Every method blocks on the network and may raise OSError, so use worker threads.

Object keys are prefixed with the cluster id, so several clusters can share a bucket. Credentials, region and endpoint come from
the standard AWS sources (`AWS_ACCESS_KEY_ID`, `AWS_ENDPOINT_URL_S3`, profiles and roles).
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from taskquorum.errors import ConfigError, ProblemError
from taskquorum_server._native import BLOB_CHUNK_BYTES_MAX

CONNECT_S: Final = 5
ANSWER_S: Final = 30
PARTS_AT_ONCE: Final = 4
"""Number of 8 MiB parts that one upload sends concurrently."""
CONNECTIONS_MAX: Final = 32
DELETIONS_MAX: Final = 1_000
"""Maximum number of keys that S3 accepts in one DeleteObjects request."""
_CHECKSUM_SETTINGS: Final = ("request_checksum_calculation", "response_checksum_validation")
_REFUSAL_STATUSES: Final = frozenset({301, 400, 401, 403, 404, 405, 411, 413, 501})
_TEMPORARY_CODES: Final = frozenset(
    {"BadDigest", "ExpiredToken", "IncompleteBody", "NoSuchUpload", "RequestTimeout", "SlowDown", "TokenRefreshRequired"}
)
"""S3's codes for errors that a retry can fix, although they may have the status of a refusal."""


class ObjectMissingError(OSError):
    """The bucket confirmed that the object does not exist. A 403 does not count, although S3 may send it for a missing object."""


class ObjectDamagedError(OSError):
    """The object in the bucket is shorter than the blob's recorded size."""


def check_settings() -> None:
    """Checks the bucket's endpoint in the environment, without using the network. Raises ConfigError."""
    name = next((name for name in ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL") if os.environ.get(name)), None)
    if name is not None and not os.environ[name].lower().startswith(("http://", "https://")):
        raise ConfigError(f"--blob-bucket: {name} must be a URL such as https://s3.example.org, got {os.environ[name]!r}")


class Bucket:
    """A bucket at the URL `s3://bucket/prefix`. The S3 client is created on first use, because it takes a second to load."""

    def __init__(self, url: str, cluster_id: Callable[[], int]) -> None:
        self.is_closed = False
        """When set, running uploads stop before their next part."""
        self._url = url
        self._cluster_id = cluster_id
        self._bucket, _, self._prefix = url.removeprefix("s3://").partition("/")
        self._lock = threading.Lock()
        self._made: Any = None

    def check(self) -> None:
        """Checks the endpoint, the credentials and the bucket name with one small request."""
        with self._client() as client:
            client.list_objects_v2(Bucket=self._bucket, Prefix=self._key(""), MaxKeys=1)

    def put(self, path: Path, name: str) -> None:
        """Uploads a file. Raises ProblemError if the upload cannot succeed until an operator changes the settings."""
        with self._client() as client:
            from boto3.exceptions import S3UploadFailedError
            from boto3.s3.transfer import TransferConfig

            parts = TransferConfig(max_concurrency=PARTS_AT_ONCE, preferred_transfer_client="classic")
            try:
                client.upload_file(str(path), self._bucket, self._key(name), Config=parts, Callback=self._check_open)
            except S3UploadFailedError as error:
                if _is_refusal(error.__context__):
                    raise self._refused(error.__context__) from error
                raise

    def read(self, name: str, start: int, stop: int) -> Iterator[bytes]:
        with self._client() as client:
            answer = client.get_object(Bucket=self._bucket, Key=self._key(name), Range=f"bytes={start}-{stop - 1}")
            with contextlib.closing(answer["Body"]) as body:
                if answer["ContentLength"] != stop - start:
                    raise ObjectDamagedError(
                        f"the object {name} in {self._url} is damaged: it is shorter than {stop} bytes. Upload the blob again"
                    )
                yield from body.iter_chunks(BLOB_CHUNK_BYTES_MAX)

    def has(self, name: str, size: int, sha256: str | None = None) -> bool:
        """Returns whether the object exists and has this size. If `sha256` is given, the content is also read and verified."""
        try:
            # The response to HEAD has no error code, so it cannot tell a missing object from a missing bucket.
            with self._client() as client:
                answer = client.get_object(Bucket=self._bucket, Key=self._key(name))
                with contextlib.closing(answer["Body"]) as body:
                    if sha256 is None or answer["ContentLength"] != size:
                        return bool(answer["ContentLength"] == size)
                    digest = hashlib.sha256()
                    for chunk in body.iter_chunks(BLOB_CHUNK_BYTES_MAX):
                        self._check_open(len(chunk))
                        digest.update(chunk)
                    return digest.hexdigest() == sha256
        except ObjectMissingError:
            return False

    def names(self) -> set[str]:
        with self._client() as client:
            pages = client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=self._key(""))
            return {item["Key"].removeprefix(self._key("")) for page in pages for item in page.get("Contents", ())}

    def delete(self, name: str) -> None:
        with contextlib.suppress(ObjectMissingError), self._client() as client:
            client.delete_object(Bucket=self._bucket, Key=self._key(name))

    def delete_many(self, names: Sequence[str]) -> list[str]:
        """Deletes up to DELETIONS_MAX objects with one request. Returns the names that must be deleted one by one instead."""
        from botocore.exceptions import ClientError

        with self._client() as client:
            objects = [{"Key": self._key(name)} for name in names]
            try:
                answer = client.delete_objects(Bucket=self._bucket, Delete={"Objects": objects, "Quiet": True})
            # Some stores do not support DeleteObjects, and others reject the checksum that boto3 sends with it.
            except ClientError:
                return list(names)
            return [error["Key"].removeprefix(self._key("")) for error in answer.get("Errors", ())]

    def _refused(self, reason: BaseException | None) -> ProblemError:
        # A client raises a 500 at once, whereas it would retry a 503. An agent retries both, and so keeps its task's result.
        return ProblemError(
            f"the bucket {self._url} refused the upload: {reason}. Check the bucket's name and policy and the node's AWS "
            "credentials, then upload again. If the store asks for a checksum, set "
            "AWS_REQUEST_CHECKSUM_CALCULATION=when_supported on the nodes",
            status=500,
            code="blob_unavailable",
        )

    def _key(self, name: str) -> str:
        return f"{self._prefix.strip('/')}/{self._cluster_id():016x}/{name}".lstrip("/")

    def _check_open(self, _: int) -> None:
        if self.is_closed:
            raise InterruptedError("the transfer was interrupted because the node is stopping. Retry on another node")

    @contextlib.contextmanager
    def _client(self) -> Iterator[Any]:
        from boto3.exceptions import Boto3Error
        from botocore.exceptions import BotoCoreError, ClientError

        try:
            with self._lock:
                if self._made is None:
                    self._made = self._make_client()
            yield self._made
        except (Boto3Error, BotoCoreError, ClientError) as error:
            code = error.response.get("Error", {}).get("Code") if isinstance(error, ClientError) else ""
            kind = {"NoSuchKey": ObjectMissingError, "InvalidRange": ObjectDamagedError}.get(code, OSError)
            raise kind(f"{self._url}: {error}") from error

    def _make_client(self) -> Any:
        import boto3
        import botocore.session
        from botocore.config import Config

        session = botocore.session.Session()
        # Many compatible stores refuse boto3's default checksums. Whole reads are compared with their SHA-256 anyway.
        profile = session.get_scoped_config()
        checksums = {
            name: "when_required" for name in _CHECKSUM_SETTINGS if not (os.environ.get(f"AWS_{name.upper()}") or name in profile)
        }
        config = Config(
            connect_timeout=CONNECT_S,
            read_timeout=ANSWER_S,
            retries={"mode": "standard"},
            max_pool_connections=CONNECTIONS_MAX,
            **checksums,
        )
        # AWS's other tools read AWS_REGION, but boto3 does not.
        region = os.environ.get("AWS_DEFAULT_REGION") or os.environ.get("AWS_REGION") or None
        try:
            client = boto3.session.Session(botocore_session=session, region_name=region).client("s3", config=config)
        except ValueError as error:
            raise OSError(
                f"cannot connect to {self._url} because the AWS settings are not valid: {error}. Check the node's AWS_* "
                "variables and profile"
            ) from error
        sends_checksums = client.meta.config.request_checksum_calculation == "when_supported"
        is_directory_bucket = self._bucket.endswith("--x-s3")  # These buckets refuse Content-MD5, and have no Object Lock.
        if not sends_checksums and not is_directory_bucket:
            for operation in ("PutObject", "UploadPart"):
                client.meta.events.register(f"before-call.s3.{operation}", _add_content_md5)
        return client


def _add_content_md5(params: dict[str, Any], **_: Any) -> None:
    """Adds Content-MD5 to an upload request. Object Lock requires a checksum, and compatible stores accept this one."""
    body = params["body"]
    start = body.tell()
    digest = hashlib.md5(usedforsecurity=False)
    while chunk := body.read(BLOB_CHUNK_BYTES_MAX):
        digest.update(chunk)
    body.seek(start)
    params["headers"]["Content-MD5"] = base64.b64encode(digest.digest()).decode()


def _is_refusal(error: BaseException | None) -> bool:
    """Returns whether the store would respond to a retry with the same error."""
    from botocore.exceptions import ClientError

    if not isinstance(error, ClientError):
        return False
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
    code = error.response.get("Error", {}).get("Code")
    return status in _REFUSAL_STATUSES and code not in _TEMPORARY_CODES
