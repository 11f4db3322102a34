"""The combination that a seed draws, and a cluster of real processes with it."""

import secrets
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from random import Random

import trustme

from tests.plugins.order.server import one_postgres
from tests.plugins.transport.certificates import member_files
from tests.system.cluster import hanging_disk
from tests.system.cluster.client import Credentials
from tests.system.cluster.harness import Cluster, cluster_of
from tests.system.cluster.history import eventually
from trimaran.api import messages as pb
from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_nacl.keys import make_key, url_of
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import SHARED_LOG, Features, RunSettings

POLICY = """
[roles.everyone]
anonymous = true
authenticated = true
admin = true
allow = [{ prefix = "", access = "readwrite" }]
"""
STORAGES = ("sqlite+segments", "sqlite+sqlite", "lmdb+lmdb", "lmdb+segments")
STATE_FAULTS = ("wrong bytes while it runs", "older state", "wrong bytes")
LOSSES = ("lost disk", "damaged log", "older data")


@dataclass(frozen=True)
class Combination:
    """`replication` is raft, auto-join or postgresql; `storage` is state+log.

    `state_fault` happens to the leader that is killed, after a write error if `write_error`. `loss` is why a member is replaced.
    """

    replication: str
    storage: str
    transport: str
    client_tls: bool
    features: Features
    state_fault: str = "wrong bytes"
    write_error: bool = False
    loss: str = "lost disk"

    def __str__(self):
        local = f"{self.storage} {self.transport} "
        if self.replication == "postgresql":
            local = f"{self.storage.partition('+')[0]} " if self.features.state_cache else ""
        return f"{self.replication} {local}{'client-tls ' * self.client_tls}{self.features}".strip()


def draw(seed):
    """What the simulator draws for this seed, and what only real processes have."""
    plan, random = make_plan(seed, RunSettings(3)), Random(f"soak {seed}")
    settings = plan.settings
    replication = "postgresql" if settings.order == SHARED_LOG else "auto-join" if settings.auto_join else "raft"
    storage, transport = random.choice(STORAGES), random.choice(("tcp", "tls", "nacl"))
    faults = (
        STATE_FAULTS[seed // 3 % 3],
        seed % 2 == 1,
        "lost disk" if replication == "postgresql" else LOSSES[seed // 4 % 3],
    )
    return Combination(replication, storage, transport, random.random() < 0.4, plan.features, *faults)


class SoakedCluster(Cluster):
    """Its members dial each other directly. `database` is None with Raft."""

    def __init__(self, combination, database, network, directory, size, flags):
        self.combination = combination
        self.database = database
        self._authority = trustme.CA()
        self._files = member_files(directory / "tls", self._authority, "127.0.0.1", "localhost")
        super().__init__(network, directory, size, [*flags, *self._shared_flags(directory)])
        if combination.client_tls:
            self.credentials = Credentials(self._authority.cert_pem.bytes())

    def _shared_flags(self, directory):
        (directory / "archive").mkdir(parents=True, exist_ok=True)
        combination, features, files = self.combination, self.combination.features, self._files
        flags = ["--snapshot-count", "50", "--snapshot-catchup-entries", "10"]
        flags += ["--backup-url", str(directory / "archive"), "--backup-interval", "1s"]
        flags += ["--backup-snapshot-interval", "20s"]
        if self.database is not None:
            flags += ["--order", "postgresql", "--order-option", f"dsn={self.database.dsn()}"]
        else:
            state, log = combination.storage.split("+")
            flags += ["--storage", state, "--log-storage", log]
        if combination.replication == "auto-join":
            flags += ["--initial-cluster-state", "auto"]
        if combination.client_tls:
            flags += ["--cert-file", files.cert_file, "--key-file", files.key_file]
        if features.encrypted:
            key = Key(secrets.token_bytes(KEY_BYTES))
            write_key_file(directory / "keys", KeyFile(key, (key,)))
            flags += ["--wrappers", "encrypted", "--plugin-option", f"wrapper.encrypted.key_file={directory / 'keys'}"]
            key = Key(secrets.token_bytes(KEY_BYTES))
            write_key_file(directory / "backup.key", KeyFile(key, (key,)))
            flags += ["--backup-key-file", str(directory / "backup.key")]
        if features.small_cache:
            flags += ["--value-cache-bytes", "500"]
        if features.auth:  # tokens that stay valid when members restart
            (directory / "jwt.key").write_text(secrets.token_hex(32))
            flags += ["--auth-token", f"jwt,sign-method=HS256,priv-key={directory / 'jwt.key'},ttl=1h"]
        if features.policy:
            (directory / "policy.toml").write_text(POLICY)
            flags += ["--authorization", "policy,rbac", "--policy-file", str(directory / "policy.toml")]
        return flags

    def describe(self, flags=()):
        member, files = super().describe(), self._files
        transport = "tcp" if self.database is not None else self.combination.transport
        address = f"127.0.0.1:{member.peer_port}"
        member.peer_url = listen = f"{'https' if transport == 'tls' else 'http'}://{address}"
        flags = list(flags)
        if transport == "tls":
            flags += ["--peer-cert-file", files.cert_file, "--peer-key-file", files.key_file]
            flags += ["--peer-trusted-ca-file", files.trusted_ca_file, "--peer-client-cert-auth"]
        elif transport == "nacl":
            key = self.directory / f"{member.name}.key"
            member.peer_url, listen = url_of(make_key(key), address), f"nacl://{address}"
            flags += ["--plugin-option", f"transport.nacl.key_file={key}"]
        if self.combination.features.state_cache:
            flags += ["--storage", self.combination.storage.partition("+")[0]]
            flags += ["--state-cache-dir", str(member.data_dir / "cache")]
        if self.combination.features.audit:
            flags += ["--audit-log", str(member.directory / "audit.log")]
        if self.combination.features.audit_first:
            flags += ["--plugin-option", "observer.audit.on_failure=refuse"]
        if self.combination.features.stream_age:
            flags += ["--auth-stream-max-age", "3s"]
        hanging_disk.prepare(self, member)
        member.flags = [*flags, "--listen-peer-urls", listen]
        return member

    def python_client_arguments(self):
        """The endpoints and the options for `trimaran.connect`."""
        options = {"token": self.credentials.token} if self.credentials.token else {}
        if self.combination.client_tls:
            options["ca_file"] = str(self._files.trusted_ca_file)
        scheme = "https" if self.combination.client_tls else "http"
        return [f"{scheme}://{member.address}" for member in self.members.values()], options

    def enable_auth(self):
        client = self.client("m1")
        eventually("a response", client.status)
        for name, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="root", password="soak")),
            ("RoleAdd", pb.AuthRoleAddRequest(name="root")),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
            ("UserAdd", pb.AuthUserAddRequest(name="task:backup", options=pb.UserAddOptions(no_password=True))),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="task:backup", role="root")),
            ("AuthEnable", pb.AuthEnableRequest()),
        ):
            client.call(f"Auth/{name}", request, getattr(pb, f"Auth{name.removeprefix('Auth')}Response"), 30)
        sign_in = pb.AuthenticateRequest(name="root", password="soak")
        token = client.call("Auth/Authenticate", sign_in, pb.AuthenticateResponse, 30).token
        self.credentials = self.credentials._replace(token=token)
        self.disconnect()


@contextmanager
def cluster_with(combination):
    with ExitStack() as stack:
        database = stack.enter_context(one_postgres()) if combination.replication == "postgresql" else None
        cluster = stack.enter_context(cluster_of(3, make=partial(SoakedCluster, combination, database)))
        if combination.features.auth:
            cluster.enable_auth()
        yield cluster
