"""Runs inside the image: a node exports a trace and stores a blob in a bucket, against one mock server on loopback."""

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import asyncpg
import boto3

from taskquorum import Client, Task
from taskquorum_server.scheduling.kernels import prebuilt

received: list[str] = []


class Mock(BaseHTTPRequestHandler):
    """Accepts every request, as an OTLP receiver and as an empty bucket."""

    protocol_version = "HTTP/1.1"

    def accept(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        received.append(f"{self.command} {self.path}")
        body = b"<ListBucketResult/>" if self.command == "GET" else b""
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = accept


mock = ThreadingHTTPServer(("127.0.0.1", 0), Mock)
threading.Thread(target=mock.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{mock.server_port}"
os.environ.update(AWS_ENDPOINT_URL=url, AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="b", AWS_DEFAULT_REGION="us-east-1")
flags = ["--http", "127.0.0.1:8080", "--otlp-endpoint", url, "--blob-bucket", "s3://bucket"]
with subprocess.Popen(["taskquorum", "serve", *flags], stdout=subprocess.DEVNULL) as node:
    try:
        with Client("http://127.0.0.1:8080", timeout_s=60) as client:
            client.submit(Task("traced"))
            client.upload_blob(b"content")
        node.terminate()
        node.wait(60)
    finally:
        node.kill()
assert "POST /v1/traces" in received and any(request.startswith("PUT /bucket/") for request in received), received
for service in ("sts", "sso", "sso-oidc"):  # botocore creates these clients to get credentials.
    boto3.client(service)
assert asyncpg.connect and prebuilt.available()
print("otel, s3, postgres, compiled kernels")
