"""With five misbehaving parties at once, spread over three members, one `trimaran top` names each."""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from tests.plugins.order.server import one_postgres
from tests.servers import child_environment
from tests.system.cluster.harness import Cluster, cluster_of, events, wait_for
from trimaran import Put, connect_blocking
from trimaran.api import messages as pb
from trimaran.client import Permission

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SLOW_AUTHORIZER = """
import time
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import AuthorizerPlugin, allow

def authorize(principal, action):
    if action.key.startswith(b"/guarded/"):
        time.sleep(0.35)
    return None if principal.name else allow("setup")

@hookimpl
def trimaran_authorizer():
    return AuthorizerPlugin("directory", "asks a slow server", lambda context: authorize)
"""
USERS = ("lister", "hammer", "leaker", "sleeper", "victim", "root")


@contextmanager
def cluster_with_slow_authorizer(site, replication):
    (site / "slow_directory.py").write_text(SLOW_AUTHORIZER)
    (info := site / "slow_directory-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: slow-directory\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[trimaran.authorizer]\ndirectory = slow_directory\n")
    flags = ["--authorization", "directory,rbac", "--plugin-option", "auth.argon2.memlimit=8192"]
    with ExitStack() as stack:
        if replication == "postgresql":
            flags += ["--order", "postgresql", "--order-option", f"dsn={stack.enter_context(one_postgres()).dsn()}"]
        cluster = stack.enter_context(cluster_of(3, *flags, start=False))
        for member in cluster.members.values():
            member.environment["PYTHONPATH"] = f"{site}:{child_environment().get('PYTHONPATH', '')}"
        cluster.start()
        yield cluster


def url(cluster: Cluster, name):
    return f"http://{cluster.members[name].address}"


def run(cluster, *words, user="root"):
    flags = ["--endpoints", url(cluster, "m3"), "--user", f"{user}:pw", "--command-timeout", "30s"]
    command = [sys.executable, "-m", "trimaran", *words, *flags]
    return subprocess.run(command, env=child_environment(), capture_output=True, text=True, check=False)


def prepare(cluster):
    with connect_blocking(url(cluster, "m1")) as client:
        for first in range(0, 20_000, 100):
            client.txn(success=[Put(f"/events/{n:06}", bytes(200)) for n in range(first, first + 100)])
        client.auth.role_add("all")
        client.auth.role_grant_permission("all", Permission.readwrite("/", prefix=True))
        client.auth.role_add("root")
        for user in USERS:
            client.auth.user_add(user, "pw")
            client.auth.user_grant_role(user, "root" if user == "root" else "all")
        client.auth.enable()


@contextmanager
def repeating(*jobs):
    done = threading.Event()

    def repeat(job):
        while not done.is_set():
            job()

    with ThreadPoolExecutor(len(jobs)) as pool:
        running = [pool.submit(repeat, job) for job in jobs]
        try:
            yield
        finally:
            done.set()
        for each in running:
            each.result()


def signed_in(stack, cluster, name, user):
    """A grpcio client, which reads a stream only when it is asked to."""
    request = pb.AuthenticateRequest(name=user, password="pw")
    token = cluster.client(name).call("Auth/Authenticate", request, pb.AuthenticateResponse, 30).token
    cluster.credentials, before = cluster.credentials._replace(token=token), cluster.credentials
    client = stack.enter_context(cluster.connect(name))
    cluster.credentials = before
    return client


@pytest.mark.parametrize("replication", ["raft", "postgresql"])
def test_top_names_each_culprit(tmp_path, replication):
    with cluster_with_slow_authorizer(tmp_path, replication) as cluster, ExitStack() as stack:
        prepare(cluster)
        places = zip(USERS, ("m1", "m2", "m1", "m2", "m2", "m3"), strict=True)
        lister, hammer, leaker, sleeper, victim, root = (signed_in(stack, cluster, at, user) for user, at in places)
        for _ in range(50):
            leaker.grant(600)
        hammer.grant(600)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"/feed"))
        stream = sleeper.stream("Watch/Watch", iter([create]), pb.WatchResponse)
        assert next(stream).created

        def watcher_lags():
            root.put(b"/feed", bytes(1_000_000), timeout_s=30)
            return json.loads(run(cluster, "list", "watches", "-w", "json").stdout)["watches"][0]["lag"]

        for _ in range(20):
            root.put(b"/feed", bytes(1_000_000), timeout_s=30)
        wait_for("the watcher's buffers are full", watcher_lags)
        listing = pb.RangeRequest(key=b"/events/", range_end=b"/events0", sort_target="MOD", limit=10_000)
        with repeating(
            lambda: lister.call("KV/Range", listing, pb.RangeResponse, 30),
            lambda: hammer.range(b"/config/hot", serializable=True, timeout_s=30),
            lambda: victim.put(b"/guarded/key", b"", timeout_s=30),
        ):
            done = run(cluster, "top", "--once", "--interval", "3s")
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
        leading = {part.split("  ")[0]: part.splitlines()[1] for part in done.stdout.split("\n\n")[1:]}
        assert "lister" in leading["CLIENTS BY WORK"], done.stdout
        assert "/events/" in leading["CLIENTS BY WORK"], done.stdout
        assert leading["KEYS BY REQUESTS"].startswith("/config/hot"), done.stdout
        assert "leaker" in leading["CLIENTS BY LEASES"], done.stdout
        assert "sleeper" in leading["WATCHES BY LAG"], done.stdout
        assert leading["PLUGINS BY TIME"].startswith("directory"), done.stdout

        lines = [line for line in events(cluster, "m2", "slow_request") if line.get("key") == "/guarded/key"]
        assert {(line["user"], line["plugin"]) for line in lines} == {("victim", "directory")}
        denied = run(cluster, "top", "--once", user="victim")
        assert (denied.returncode, denied.stdout) == (1, "")
        assert "permission denied" in denied.stderr
