"""A small S3 server on loopback. Tests can change its objects, and make it reject or delay requests."""

import base64
import contextlib
import hashlib
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

NAME = "blobs"


class MockBucket:
    """Serves one bucket.

    Like older S3-compatible stores, it rejects uploads that carry a CRC32 checksum. Like a bucket with Object Lock, it rejects
    uploads without Content-MD5.
    """

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.parts: dict[str, dict[int, bytes]] = {}
        """The parts of each unfinished multipart upload, by key and part number."""
        self.calls: list[str] = []
        """Names of the S3 operations that were requested, such as `PutObject`."""
        self.refused: dict[str, tuple[int, str]] = {}
        """Maps the name of an S3 operation to the status and error code with which it should fail."""
        self.regions: set[str] = set()
        self.may_delete = threading.Event()
        self.may_delete.set()

    @contextlib.contextmanager
    def serving(self) -> Iterator[dict[str, str]]:
        """Yields the environment variables for a node. Fake credentials keep boto3 from searching for real ones."""
        with ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (_Handler,), {"bucket": self})) as server:
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            try:
                yield {
                    "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{server.server_port}",
                    "AWS_ACCESS_KEY_ID": "tester",
                    "AWS_SECRET_ACCESS_KEY": "of-this-test-alone",
                    "AWS_DEFAULT_REGION": "",
                    "AWS_REGION": "eu-test-1",
                    "AWS_EC2_METADATA_DISABLED": "true",
                    "no_proxy": "127.0.0.1",
                    "TASKQUORUM_BLOB_BUCKET": f"s3://{NAME}",
                }
            finally:
                self.may_delete.set()
                server.shutdown()

    def key_of(self, sha256: str) -> str:
        return next(key for key in list(self.objects) if sha256 in key)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    bucket: MockBucket

    def log_message(self, *_: Any) -> None:
        pass

    def _handle(self) -> None:
        url, bucket = urlsplit(self.path), self.bucket
        key = unquote(url.path).removeprefix(f"/{NAME}").lstrip("/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        names = {"GET": "GetObject" if key else "ListObjects", "PUT": "PutObject", "DELETE": "DeleteObject"}
        query = parse_qs(url.query, keep_blank_values=True)
        if "uploads" in query:
            names = {"POST": "CreateMultipartUpload"}
        elif "uploadId" in query:
            names = {"PUT": "UploadPart", "POST": "CompleteMultipartUpload", "DELETE": "AbortMultipartUpload"}
        bucket.calls.append(call := names.get(self.command, "DeleteObjects"))
        bucket.regions.add(self.headers["Authorization"].split("/")[2])
        if call in bucket.refused:
            self._fail(*bucket.refused[call])
        elif call == "ListObjects":
            prefix = query.get("prefix", [""])[0]
            items = "".join(f"<Contents><Key>{key}</Key></Contents>" for key in list(bucket.objects) if key.startswith(prefix))
            self._respond(200, f"<ListBucketResult>{items}</ListBucketResult>".encode())
        elif call == "GetObject":
            self._get(key)
        elif self.command == "PUT" and "x-amz-checksum-crc32" in self.headers:
            self._fail(403, "SignatureDoesNotMatch")
        elif self.command == "PUT" and self.headers["Content-MD5"] != base64.b64encode(hashlib.md5(body).digest()).decode():
            self._fail(400, "InvalidRequest")
        elif call == "PutObject":
            bucket.objects[key] = body
            self._respond(200, b"")
        elif call == "CreateMultipartUpload":
            bucket.parts[key] = {}
            self._respond(200, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        elif call == "UploadPart":
            bucket.parts[key][int(query["partNumber"][0])] = body
            self._respond(200, b"")
        elif call == "CompleteMultipartUpload":
            bucket.objects[key] = b"".join(part for _, part in sorted(bucket.parts.pop(key).items()))
            self._respond(200, b"<CompleteMultipartUploadResult/>")
        elif call == "AbortMultipartUpload":
            del bucket.parts[key]
            self._respond(200, b"")
        else:
            bucket.may_delete.wait(120)
            for deleted in [key] if key else re.findall(r"<Key>(.*?)</Key>", body.decode()):
                bucket.objects.pop(deleted, None)
            self._respond(200, b"<DeleteResult/>")

    do_GET = do_PUT = do_POST = do_DELETE = _handle

    def _get(self, key: str) -> None:
        if (content := self.bucket.objects.get(key)) is None:
            self._fail(404, "NoSuchKey")
        elif wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            self._respond(206, content[int(wanted[1]) : int(wanted[2]) + 1])
        else:
            self._respond(200, content)

    def _fail(self, status: int, code: str) -> None:
        self._respond(status, f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode())

    def _respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"unchecked"')
        self.end_headers()
        self.wfile.write(body)
