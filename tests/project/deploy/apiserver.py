"""A real kube-apiserver on the loopback interface, with trimaran as its etcd. No controller or kubelet runs."""

import json
import secrets
import ssl
import urllib.error
import urllib.request
from contextlib import contextmanager

import trustme

from tests.servers import Server, free_port, require_tool, running, trimaran
from tests.system.cluster.harness import wait_for


class ApiError(Exception):
    pass


class ApiServer:
    def __init__(self, directory):
        authority = trustme.CA()
        certificate = authority.issue_cert("127.0.0.1")
        authority.cert_pem.write_to_path(directory / "ca.crt")
        certificate.cert_chain_pems[0].write_to_path(directory / "tls.crt")
        certificate.private_key_pem.write_to_path(directory / "tls.key")
        self.port = free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self._tls = ssl.create_default_context(cafile=directory / "ca.crt")
        self._token = secrets.token_hex()
        (directory / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        self.kubeconfig = directory / "kubeconfig"
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self.kubeconfig.chmod(0o600)

    def request(self, path, body=None, method=None):
        headers = {"authorization": f"Bearer {self._token}", "content-type": "application/json"}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60, context=self._tls) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            with error:
                raise ApiError(error.read().decode()) from None

    def create(self, namespace, manifest, *, dry_run=False):
        """Unknown fields are errors."""
        version = manifest["apiVersion"]
        plural = f"{manifest['kind'].lower()}s".replace("policys", "policies")
        path = f"/{'apis' if '/' in version else 'api'}/{version}/namespaces/{namespace}/{plural}"
        self.request(f"{path}?fieldValidation=Strict{'&dryRun=All' if dry_run else ''}", manifest)

    def ready(self):
        try:
            return self.request("/readyz") == b"ok"
        except (OSError, ApiError):
            return False


@contextmanager
def running_apiserver(directory):
    program = require_tool("kube-apiserver")
    api = ApiServer(directory)
    with running(trimaran(directory / "store", "--storage", "memory")) as store:
        flags = {
            "etcd-servers": store.url,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": api.port,
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "10.96.0.0/24",
            "tls-cert-file": "tls.crt",
            "tls-private-key-file": "tls.key",
            "token-auth-file": "tokens.csv",
            "service-account-issuer": api.url,
            "service-account-key-file": "tls.key",
            "service-account-signing-key-file": "tls.key",
        }
        command = [program, *(f"--{name}={value}" for name, value in flags.items())]
        server = Server("kube-apiserver", command, api.url, directory)
        server.launch()
        try:
            wait_for("kube-apiserver is ready", lambda: server.process.poll() is not None or api.ready(), 180)
            assert server.process.poll() is None, server.log_tail()
            yield api
        finally:
            server.kill()
