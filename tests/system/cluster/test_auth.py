"""Auth on three real members: etcd's client uses one after the other; passwords and permissions hold on all."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import grpc
import pytest

from tests.servers import ETCDCTL_ENV, require_tool
from tests.system.cluster.harness import Cluster, cluster_of
from trimaran.api import messages as pb

pytestmark = [pytest.mark.long, pytest.mark.cluster]

ROOT = "--user=root:pw"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as made:
        made.wait_leader()
        yield made


def endpoints(cluster: Cluster, *names: str) -> str:
    return ",".join(f"http://{cluster.members[name].address}" for name in names or sorted(cluster.members))


def etcdctl(at: str, *arguments: str) -> tuple[int, str]:
    """Run the command; returns the exit code and the whole output."""
    done = subprocess.run(
        [require_tool("etcdctl"), "--endpoints", at, *arguments],
        env=ETCDCTL_ENV,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def turn_on(cluster: Cluster) -> None:
    for arguments in (
        ("user", "add", "root:pw"),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "r"),
        ("role", "grant-permission", "r", "readwrite", "k"),
        ("user", "add", "u:secret"),
        ("user", "grant-role", "u", "r"),
        ("auth", "enable"),
    ):
        code, printed = etcdctl(endpoints(cluster), *arguments)
        assert code == 0, printed


def test_token_is_valid_at_every_member(cluster: Cluster) -> None:
    turn_on(cluster)
    for number in range(5):
        code, printed = etcdctl(endpoints(cluster), "--user=u:secret", "put", "k", str(number))
        assert code == 0, printed


def test_token_of_one_member_is_accepted_by_the_others(cluster: Cluster) -> None:
    turn_on(cluster)
    first, *rest = sorted(cluster.members)
    asked = pb.AuthenticateRequest(name="u", password="secret").SerializeToString()
    for name in (first, *rest):
        with grpc.insecure_channel(cluster.members[name].address) as channel:
            answer = channel.unary_unary("/etcdserverpb.Auth/Authenticate")(asked, timeout=30)
        token = pb.AuthenticateResponse.FromString(answer).token
        for other in sorted(cluster.members):
            with grpc.insecure_channel(cluster.members[other].address) as channel:
                put = pb.PutRequest(key=b"k", value=other.encode()).SerializeToString()
                channel.unary_unary("/etcdserverpb.KV/Put")(put, timeout=30, metadata=(("token", token),))


def test_auth_change_reaches_all_members_and_survives_a_kill(cluster: Cluster) -> None:
    turn_on(cluster)
    first, second, third = sorted(cluster.members)
    for arguments in (("role", "revoke-permission", "r", "k"), ("role", "grant-permission", "r", "readwrite", "n")):
        code, printed = etcdctl(endpoints(cluster, first), ROOT, *arguments)
        assert code == 0, printed
    for name in (first, second, third):
        code, printed = etcdctl(endpoints(cluster, name), "--user=u:secret", "put", "k", "v")
        assert "etcdserver: permission denied" in printed
        code, printed = etcdctl(endpoints(cluster, name), "--user=u:secret", "put", "n", "v")
        assert code == 0, printed
    cluster.kill(first, second, third)
    cluster.start()
    for name in (first, second, third):
        cluster.wait_healthy(name)
    for name in (first, second, third):
        assert "user name is empty" in etcdctl(endpoints(cluster, name), "get", "n")[1]
        assert "etcdserver: permission denied" in etcdctl(endpoints(cluster, name), "--user=u:secret", "get", "k")[1]
        code, printed = etcdctl(endpoints(cluster, name), "--user=u:secret", "get", "n")
        assert (code, printed) == (0, "n\nv\n")
