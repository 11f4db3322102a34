"""The contract suites on `ordered_storage`. Those on RocksDB and sqlite3 run with the manual's examples."""

import shutil

import pytest

from tests.apps.cli.composed import as_root, read_until, shell, started
from tests.lib.support.ordered import on_lmdb
from tests.servers import free_ports
from tests.system.cluster.harness import wait_for
from trimaran_testing import KernelContract, StateStoreContract, options_for

pytestmark = pytest.mark.long


class TestState(StateStoreContract):
    def open(self, path):
        return on_lmdb.trimaran_storage().open_state(options_for(path))


class TestKernel(KernelContract):
    storage = on_lmdb.trimaran_storage()


@pytest.mark.cluster
def test_cluster_survives_a_lost_volume_and_a_restore(tmp_path):
    def read_from(port):
        script = f"trimaran get k --print-value-only --consistency s --endpoints https://127.0.0.1:{port} 2>&1 || true"
        return as_root(prod, script) == "v\n"

    prod, port = tmp_path / "prod", int(free_ports(6))
    shell(tmp_path, f"trimaran cluster init prod --port {port} --storage {on_lmdb.__file__}")
    with started(prod) as runner:
        read_until(runner)
        as_root(prod, "trimaran put k v && trimaran defrag --cluster")
        wait_for("a backup", lambda: "restores" in shell(prod, "trimaran backup status backup || true"), 90)
    shutil.rmtree(prod / "m3/data")
    with started(prod) as runner:
        read_until(runner)
        wait_for("the member that has rejoined", lambda: read_from(port + 4), 90)
    for data in list(prod.glob("m?/data")):
        shutil.rmtree(data)
    shell(tmp_path, "trimaran cluster restore prod")
    with started(prod) as runner:
        read_until(runner)
        assert as_root(prod, "trimaran get k --print-value-only") == "v\n"
    assert len(list(prod.glob("m?/data/kvlmdb-*/data.mdb"))) == 3
