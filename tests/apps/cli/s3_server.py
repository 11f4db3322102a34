"""A local S3-compatible server (SeaweedFS), and a proxy in front of it that injects faults."""

import http.client
import json
import os
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.servers import Server, free_port, require_tool

BUCKET, ACCESS_KEY, SECRET_KEY = "backups", "test-access", "test-secret"


def environment(url):
    """With these variables, boto3 contacts nothing but `url`."""
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_MAX_ATTEMPTS": "1",
        "no_proxy": "127.0.0.1,localhost",
    }


class SeaweedFS(Server):
    def client(self):
        config = Config(retries={"total_max_attempts": 1}, proxies={})
        return closing(boto3.Session(ACCESS_KEY, SECRET_KEY).client("s3", endpoint_url=self.url, config=config))

    def healthy(self):
        try:
            with self.client() as client:
                if not client.list_buckets()["Buckets"]:
                    client.create_bucket(Bucket=BUCKET)
                client.put_object(Bucket=BUCKET, Key="ready", Body=b"x" * 4096)
        except (BotoCoreError, ClientError):
            return False
        return True


def seaweedfs(folder):
    identity = {
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin"],
    }
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    flags = ports | {
        "dir": folder,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 64,
        "volume.max": 32,
        "volume.minFreeSpace": 0,
        "s3.config": folder / "s3.json",
        "s3.port.iceberg": 0,
    }
    command = [require_tool("weed"), "server", "-s3", *(f"-{name}={value}" for name, value in flags.items())]
    return SeaweedFS("SeaweedFS", command, f"http://localhost:{ports['s3.port']}", folder)


@contextmanager
def faulty_proxy(server, fault, refuses=lambda headers: False):
    """Yields the proxy's URL. `fault(method, path)` returns None to forward, "drop" to hang up, or "corrupt".

    If `refuses(headers)`, the response is 501 Not Implemented.
    """

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def forward(self):
            body = self.rfile.read(length := int(self.headers.get("Content-Length", 0)))
            action = fault(self.command, self.path)
            if action == "drop" or len(body) < length:  # the server would wait for the rest
                self.close_connection = True
                return
            if refuses(self.headers):
                self.send_error(501)
                return
            with closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=60)) as upstream:
                upstream.request(self.command, self.path, body, dict(self.headers))
                response = upstream.getresponse()
                data = response.read()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                # Without the checksums, as from a server that has none, only trimaran's own comparison is left.
                if not name.lower().startswith(("connection", "transfer-encoding", "content-length", "x-amz-checksum")):
                    self.send_header(name, value)
            self.send_header("Content-Length", response.getheader("Content-Length", str(len(data))))
            self.send_header("Connection", "close")  # closing the proxy would wait for an idle connection
            self.end_headers()
            self.wfile.write(data[::-1] if action == "corrupt" else data)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = False  # so that closing it waits for the requests that it is forwarding
        thread = threading.Thread(target=proxy.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{proxy.server_port}"
        finally:
            proxy.shutdown()
            thread.join()


@contextmanager
def serving_s3(folder, **variables):
    """A running server, with this process's AWS_ variables pointing at it."""
    server = seaweedfs(folder)
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in (environment(server.url) | variables).items():
            patch.setenv(name, value)
        server.start()
        try:
            yield server
        finally:
            server.kill()
