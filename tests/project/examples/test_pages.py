"""The code on the client's pages also runs against servers: trimaran's and etcd's.

All lines after `>>>` of a page are one session, whose directory is replaced by the address of a test server. A `python`
block is a program, and must print what the block below it shows; https://127.0.0.1:2379 stands for a server that
requires certificates, with files named as on the page.
"""

from __future__ import annotations

import os
import re
import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from tests.build import PYTHONPATH
from tests.servers import REPOSITORY, Server, etcd, require_tool, running, trimaran
from trimaran_client import Auth, Cluster, Maintenance, RemoteClient

pytestmark = pytest.mark.long

ADDRESS = "127.0.0.1:2379"
PAGES = ("client.md", "watches.md", "locks.md", "work-queues.md", "job-patterns.md", "periodic-jobs.md", "recipes.md")
PROGRAMS = re.findall(
    r"```python\n((?:(?!```).)*)```\n\n```text\n((?:(?!```).)*)```",
    (REPOSITORY / "docs" / "client.md").read_text(),
    re.DOTALL,
)
#: A block that takes longer than this hangs.
_DEADLINE_S = 120
DESCRIBE: dict[str, Callable[[Path], Server]] = {"trimaran": trimaran, "etcd": etcd}


@pytest.mark.parametrize("kind", ["trimaran", "etcd"])
@pytest.mark.parametrize("page", PAGES)
def test_page_session_produces_the_documented_output(page: str, kind: str, tmp_path: Path) -> None:
    if kind == "etcd":
        require_tool("etcd")
    with running(DESCRIBE[kind](tmp_path / "server")) as server:
        text = (REPOSITORY / "docs" / page).read_text().replace('("data")', f'("http://{ADDRESS}")')
        (tmp_path / page).write_text(text.replace(ADDRESS, server.address))
        _run([str(Path(__file__).with_name("session.py")), page], tmp_path)


@pytest.mark.parametrize("program", range(len(PROGRAMS)))
def test_program_prints_the_documented_output(program: int, tmp_path: Path) -> None:
    code, output = PROGRAMS[program]
    server = _secured(tmp_path) if f"https://{ADDRESS}" in code else trimaran(tmp_path / "server")
    with running(server):
        assert _run(["-W", "error", "-c", code.replace(ADDRESS, server.address)], tmp_path) == output


#: The rows of etcd's client feature matrix, and features that its Go client has gained since.
FEATURES = """
Automatic retry|Retry backoff|Automatic failover|Load balancer|WithRequireLeader|TLS|SetEndpoints|Sync|AutoSyncInterval|KeepAlive
MaxCallSendMsgSize|MaxCallRecvMsgSize|RejectOldCluster|Put|Get|Delete|Compact|Do(Op)|Txn|GetStream|Grant|Revoke|TimeToLive|Leases
KeepAliveOnce|Watch|RequestProgress|MemberList|MemberAdd|MemberAddAsLearner|MemberRemove|MemberUpdate|MemberPromote|AlarmList
AlarmDisarm|Defragment|Status|HashKV|Snapshot|MoveLeader|Downgrade|AuthEnable|AuthDisable|AuthStatus|Authenticate|UserAdd|UserDelete
UserChangePassword|UserGrantRole|UserGet|UserList|UserRevokeRole|RoleAdd|RoleGrantPermission|RoleGet|RoleList|RoleRevokePermission
RoleDelete|clientv3util.KeyExists|KeyMissing|concurrency.NewSession|NewMutex|NewLocker|NewElection|STM|SerializableSnapshot
Serializable|RepeatableReads|ReadCommitted|Rev|Del|leasing.NewKV|SyncBase|SyncUpdates|namespace|GRPCResolver|ordering|Save|Restore
"""
FACES = {"client": RemoteClient, "cluster": Cluster, "maintenance": Maintenance, "auth": Auth}


def test_feature_matrix_has_every_row_of_the_etcd_matrix() -> None:
    text = (REPOSITORY / "docs" / "coming-from.md").read_text()
    matrix = text.partition("## From etcd's Go client")[2].partition("### Not supported")[0]
    rows = [line.split(" | ")[0] for line in matrix.splitlines() if line.startswith("| ")]
    named = {name for row in rows for name in re.findall(r"`([^`]+)`", row)}
    assert set(FEATURES.strip().replace("\n", "|").split("|")) <= named


def test_every_documented_method_exists() -> None:
    text = (REPOSITORY / "docs" / "coming-from.md").read_text()
    named = re.findall(r"\bclient(?:\.(cluster|maintenance|auth))?\.([a-z_]+)\(", text)
    assert len(named) > 20
    for face, method in named:
        assert hasattr(FACES[face or "client"], method), f"client.{face}.{method}"


def _run(command: list[str], folder: Path) -> str:
    done = subprocess.run(
        [sys.executable, *command],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": PYTHONPATH},
        capture_output=True,
        text=True,
        timeout=_DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def _secured(folder: Path) -> Server:
    """A server that requires certificates; writes ca.pem, client.pem and client-key.pem next to it."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    server = authority.issue_cert("127.0.0.1", "localhost")
    server.private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
    client = authority.issue_cert("client@example.org", common_name="ada")
    client.cert_chain_pems[0].write_to_path(folder / "client.pem")
    client.private_key_pem.write_to_path(folder / "client-key.pem")
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.load_cert_chain(folder / "client.pem", folder / "client-key.pem")
    flags = ["--cert-file", str(folder / "server.pem"), "--key-file", str(folder / "server.pem")]
    flags += ["--trusted-ca-file", str(folder / "ca.pem"), "--client-cert-auth"]
    return trimaran(folder / "server", *flags, tls=context)
