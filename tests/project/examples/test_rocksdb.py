"""docs/examples/rocksdb_storage installs, passes its own tests, and serves a real member."""

import os
import runpy
import shutil
import subprocess
import sys
from contextlib import closing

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


def test_directory_opens_with_the_example_of_the_previous_release_and_back(tmp_path):
    def opened(source):
        (file := tmp_path / f"example{len(list(tmp_path.glob('*.py')))}.py").write_text(source)
        return closing(runpy.run_path(str(file))["trimaran_storage"]().open_state(options_for(tmp_path)))

    file = "docs/examples/rocksdb_storage/trimaran_rocksdb.py"
    shown = subprocess.run(
        ["git", "show", f"f73f774:{file}"], cwd=REPOSITORY, capture_output=True, text=True, check=False
    )
    if shown.returncode:
        pytest.skip("this checkout lacks the history")
    old, new = shown.stdout, (REPOSITORY / file).read_text()
    records, pairs = [], []
    for main, source in enumerate((old, new, old, new, old, new), 2):
        with opened(source) as state:
            assert content_of(state.snapshot()) == ({"b": pairs} if pairs else {}, records)
            assert source is old or state.size().in_use // 100_000 == len(records)
            records.append(record(main, size=100_000))
            pairs.append((b"%d" % main * 600, b""))
            state.commit(batch_of(records[-1:], {"b": dict(pairs[-1:])}))
            state.defragment() if main > 4 else state.sync()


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
        member(example, tmp_path, "--quota-backend-bytes=4000000") as server,
        connect_blocking(server.address) as client,
    ):
        with pytest.raises(errors.NoSpace):
            fill()
        client.compact(client.delete("k").revision, physical=True)
        client.maintenance.defragment()
        subprocess.run([sys.executable, "-m", "trimaran", "alarm", "disarm", "--endpoints", server.address], check=True)
        client.put("k", os.urandom(1_000_000))
