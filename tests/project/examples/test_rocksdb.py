"""docs/examples/rocksdb_storage installs, passes its own tests, and serves a real member."""

import os
import runpy
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.build import REPOSITORY, python_path
from tests.servers import running, trimaran
from trimaran import connect_blocking, errors
from trimaran.hooks.storage import StorageCorruptError
from trimaran_testing.storage import batch_of, content_of, options_for, record

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    folder = shutil.copytree(
        REPOSITORY / "docs/examples/rocksdb_storage", tmp_path_factory.mktemp("rocksdb") / "example"
    )
    install = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-build-isolation", "--no-index"]
    subprocess.run([*install, "--target", folder / "site", folder], check=True)
    (folder / "trimaran_rocksdb.py").unlink()  # only the installed copy may be used
    return folder


def environment(example):
    return {"PYTHONPATH": os.pathsep.join([python_path(), str(example / "site")])}


def member(example, folder, *flags):
    server = trimaran(folder, "--storage=rocksdb", *flags)
    server.environment.update(environment(example))
    return running(server)


def test_example_passes_the_storage_and_kernel_suites(example):
    command = [sys.executable, "-m", "pytest", "-q", "-rs", "--tb=short", "--basetemp=scratch"]
    subprocess.run(command, cwd=example, env=os.environ | environment(example), check=True)


def test_member_keeps_its_data_through_kills(example, tmp_path):
    written = {}
    with member(example, tmp_path) as server:
        for life in range(3):
            with connect_blocking(server.address) as client:
                for number in range(50):
                    key = b"k/%d/%d" % (life, number)
                    written[key] = os.urandom(1000)
                    client.put(key, written[key])
                    if (life, number) == (1, 25):
                        client.maintenance.defragment()
                server.kill()
            server.start()
        with connect_blocking(server.address) as client:
            assert {kv.key: kv.value for kv in client.get_prefix("k/").kvs} == written
    assert list(tmp_path.rglob("*.sst"))


def test_directory_of_the_example_of_release_0_7_opens_and_accepts_writes(tmp_path):
    """That example had its own encoding, before `ordered_storage`. It wrote revisions 2 and 3, and defragmented between."""
    subprocess.run(["tar", "-xzf", Path(__file__).with_name("rocksdb-0.7.tar.gz"), "-C", tmp_path], check=True)
    plugin = runpy.run_path(str(REPOSITORY / "docs/examples/rocksdb_storage/trimaran_rocksdb.py"))["trimaran_storage"]()
    records = [record(main, size=100_000) for main in range(2, 7)]
    pairs = [(b"%d" % main * 600, b"") for main in range(2, 7)]
    for stored in (2, 3, 4):
        with closing(plugin.open_state(options_for(tmp_path))) as state:
            assert content_of(state.snapshot()) == ({"b": pairs[:stored]}, records[:stored])
            assert state.size().in_use // 100_000 == stored
            state.commit(batch_of([records[stored]], {"b": dict([pairs[stored]])}))
            state.defragment() if stored > 2 else state.sync()


def test_database_that_has_lost_a_file_is_refused_and_kept(tmp_path):
    plugin = runpy.run_path(str(REPOSITORY / "docs/examples/rocksdb_storage/trimaran_rocksdb.py"))["trimaran_storage"]()
    with closing(plugin.open_state(options_for(tmp_path))) as state:
        state.install({}, [record(2)])
    [lost] = tmp_path.glob("*/CURRENT")
    lost.rename(tmp_path / "saved")
    for _ in range(2):
        with pytest.raises(StorageCorruptError):
            plugin.open_state(options_for(tmp_path))
    (tmp_path / "saved").rename(lost)
    with closing(plugin.open_state(options_for(tmp_path))) as state:
        assert state.revisions((0, 0), 9) == [record(2)]


def test_member_reaches_its_quota_and_recovers_after_a_defragmentation(example, tmp_path):
    def fill():
        for _ in range(1000):
            client.put("k", os.urandom(100_000))

    with (
        member(example, tmp_path, "--quota-backend-bytes=4000000", "--auto-compact-when-full=false") as server,
        connect_blocking(server.address) as client,
    ):
        with pytest.raises(errors.NoSpace):
            fill()
        client.compact(client.delete("k").revision, physical=True)
        client.maintenance.defragment()
        subprocess.run([sys.executable, "-m", "trimaran", "alarm", "disarm", "--endpoints", server.address], check=True)
        client.put("k", os.urandom(1_000_000))
