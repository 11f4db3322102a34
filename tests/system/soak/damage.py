"""Faults of a real member's disk: write errors, wrong bytes, and older copies of its files."""

import os
import resource
import shutil
from contextlib import contextmanager

from tests.system.cluster.history import eventually

REPAIR_S = 60.0
#: Room for the last lines of a member's own log, which the limit on file sizes covers too.
_LAST_LINES_BYTES = 16_384


def state_files(data_dir):
    """Of the built-in backends, also in a state cache."""
    found = (path for path in data_dir.rglob("state*") if path.is_file())
    return sorted(path for path in found if "damaged" not in path.relative_to(data_dir).parts)


def log_files(data_dir):
    return sorted(path for pattern in ("log/*.seg", "log.db*", "log-*.mdb") for path in data_dir.glob(pattern))


def overwrite(files, chance):
    """Random bytes at random places, except in a file's unwritten end. Returns a description."""
    sizes = [len(path.read_bytes().rstrip(b"\0")) for path in files]
    places, length = chance.choice((1, 3, 20)), chance.choice((1, 1, 16, 4_096))
    for path, size in chance.choices(list(zip(files, sizes, strict=True)), sizes, k=places):
        at = chance.randrange(size)
        with path.open("r+b") as file:
            file.seek(at)
            file.write(chance.randbytes(min(length, size - at)))
    return f"{places} x {length} bytes"


def fail_writes(cluster, name):
    """Its writes to files fail, except near their start. Returns once it has stopped."""
    server = cluster.members[name].server
    limit = server.log_path.stat().st_size + _LAST_LINES_BYTES
    resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (limit, limit))
    assert cluster.wait_exit(name, REPAIR_S) == 1


@contextmanager
def frozen(cluster, name):
    """The member changes no file during the block. Its threads stop only some time after the signal."""
    cluster.pause(name)
    try:
        os.waitid(os.P_PID, cluster.members[name].server.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
    finally:
        cluster.resume(name)


def copy_data(cluster, name):
    """A copy of a running member's data directory, as a snapshot of its volume would have it."""
    copy = cluster.members[name].directory / "older"
    with frozen(cluster, name):
        shutil.copytree(cluster.members[name].data_dir, copy)
    return copy


def put_state_back(copy, data_dir):
    for path in state_files(data_dir):
        path.unlink()
    for path in state_files(copy):
        path.rename(data_dir / path.relative_to(copy))
    shutil.rmtree(copy)


def wait_until_sound(cluster, name):
    """After a start, which has read everything but the values. The hash reads those, so no damage stays unnoticed."""
    cluster.wait_healthy(name, REPAIR_S)
    eventually(f"{name} has read its history", lambda: cluster.client(name).hash_kv(0), REPAIR_S)
    cluster.wait_healthy(name, REPAIR_S)


def forget_repairs(data_dir):
    """Delete the damaged files that were kept, and the record that limits the rate of repairs."""
    shutil.rmtree(data_dir / "damaged", ignore_errors=True)
    (data_dir / "repairs").unlink(missing_ok=True)
