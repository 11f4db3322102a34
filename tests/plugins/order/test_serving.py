"""PostgreSQL serves what a Raft cluster serves: etcd's responses, other projects' clients, the kernel's contract."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any, ClassVar

import pytest

from tests.compatibility.differential.catalogue import CASES
from tests.compatibility.differential.divergences import divergence_of
from tests.compatibility.differential.pair import Pair, compare
from tests.compatibility.differential.side import running_pair
from tests.compatibility.interop.clients import server, test_node_etcd3, test_python_aetcd, test_python_etcd3
from tests.plugins.order.server import Postgres
from tests.servers import DSN_VARIABLE
from trimaran_testing import KernelContract

__all__ = ["server", "test_node_etcd3", "test_python_aetcd", "test_python_etcd3"]

pytestmark = pytest.mark.long


@pytest.fixture(scope="module", autouse=True)
def everything_over(postgres: Postgres) -> Iterator[None]:
    """From here on, every trimaran server that a test starts uses this PostgreSQL server."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(DSN_VARIABLE, postgres.dsn())
        TestKernel.dsn = postgres.dsn()
        yield


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with running_pair(tmp_path_factory.mktemp("catalogue")) as made:
        yield made


#: What is different by design: ids are random, and members join and leave automatically.
_OWN = (
    "cluster_id",
    "member_id",
    "raft_term",
    "raftTerm",
    "leader",
    "Member",
    "member",
    "dbSize",
    "raftIndex",
    "MoveLeader",
)


@pytest.mark.parametrize("case", CASES[::3], ids=lambda case: case.name)
def test_responses_match_etcd(pair: Pair, case: Any) -> None:
    if divergence_of(case.name) is not None:
        pytest.skip("compared with recorded answers elsewhere")
    lines = [line for line in compare(*pair.run(case)) if not any(own in line for own in _OWN)]
    assert not lines, "\n".join(["the answers differ:", *lines])


class TestKernel(KernelContract):
    storage = "memory"
    dsn: ClassVar[str]
    test_joining_member_receives_all_data = None  # no member is added by hand here

    def settings(self, folder: Path) -> dict[str, Any]:
        schema = sha256(str(folder).encode()).hexdigest()[:16]
        options = {"order.postgresql": {"dsn": self.dsn, "schema": schema}}
        return {"data_dir": folder, "order": "postgresql", "plugin_options": options}
