"""Operations whose requests race with a pause, an election or a change of permissions."""

import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from tests.system.cluster.client import Client
from tests.system.cluster.harness import wait_for
from tests.system.cluster.history import eventually
from tests.system.soak.operations import SLOW_S, move_leader
from trimaran.api import messages as pb
from trimaran_support.tls_files import TlsPipe


def abandon_handshakes(load, chance):
    """While a member pauses, clients begin TLS handshakes and give up. A new client connects afterwards."""
    cluster, name = load.cluster, chance.choice(load.targets)
    if not cluster.combination.client_tls:
        return
    host, port = cluster.members[name].address.split(":")
    pipe = TlsPipe(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), host)
    pipe.shake_hands()
    hello = pipe.take_output()
    cluster.pause(name)
    for _ in range(chance.randint(500, 1_500)):
        with socket.create_connection((host, int(port)), SLOW_S) as abandoned:
            abandoned.sendall(hello)
    cluster.resume(name)
    with cluster.connect(name) as client:
        eventually("a new connection", client.status, SLOW_S)
    cluster.wait_healthy(name, SLOW_S)


def elect_often(load, chance):
    """A lease expires, although each leader is replaced after 5 s. This is slow, so only some rounds have it."""
    cluster = load.cluster
    if cluster.database is not None or chance.random() > 0.3:
        return ""
    client = cluster.client(chance.choice(load.targets))
    lease = eventually("a lease", lambda: client.grant(12)).ID
    for terms in range(1, 30):
        move_leader(cluster, chance.choice(cluster.followers()))
        time.sleep(5)
        if eventually("its TTL", lambda: client.time_to_live(lease)).TTL < 0:
            return f"{terms} terms"
    raise AssertionError("the lease has not expired")


def revoke_role_of_queued_writes(cluster, chance):
    """A user loses its role while its large writes wait for their turn. None is applied after that."""
    entry = cluster.client(chance.choice(cluster.names))

    def logged_in(user):
        """A change of permissions outdates all tokens."""
        login = pb.AuthenticateRequest(name=user, password="soak")
        token = eventually(
            "a login", lambda: entry.call("Auth/Authenticate", login, pb.AuthenticateResponse, SLOW_S)
        ).token
        client = Client(
            cluster.members[chance.choice(cluster.names)].address, cluster.credentials._replace(token=token)
        )
        eventually("a connection", lambda: client.range(b"none"))
        return client

    def change(root, method, **fields):
        request = getattr(pb, f"Auth{method}Request")(**fields)
        return root.call(f"Auth/{method}", request, getattr(pb, f"Auth{method}Response"), SLOW_S)

    with logged_in("root") as root:
        change(root, "UserAdd", name="writer", password="soak")
    with logged_in("root") as root:
        change(root, "UserGrantRole", user="writer", role="root")
    with logged_in("root") as root, logged_in("writer") as writer, ThreadPoolExecutor(16) as pool:
        writes = [pool.submit(writer.put, b"queued", bytes(1_000_000), timeout_s=SLOW_S) for _ in range(48)]
        wait_for("a write", lambda: any(each.done() and not each.exception() for each in writes), SLOW_S)
        revoked_at = change(root, "UserRevokeRole", name="writer", role="root").header.revision
    with logged_in("root") as root:
        [written] = eventually("a read", lambda: root.range(b"queued")).kvs
    assert written.mod_revision <= revoked_at
    return f"queued writes: {written.version} of {len(writes)} applied"


RACES = (abandon_handshakes, elect_often)
