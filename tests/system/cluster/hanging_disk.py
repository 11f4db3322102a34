"""A disk that hangs, for real processes: a preloaded library blocks their syncs while a marker file exists."""

import subprocess
from contextlib import contextmanager

from tests.servers import require_tool

_SOURCE = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void hang(void) {
    const char *marker = getenv("HANG_MARKER");
    while (marker != NULL && access(marker, F_OK) == 0) usleep(10000);
}

int fsync(int fd) { hang(); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { hang(); return syscall(SYS_fdatasync, fd); }

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    if (fcntl(fd, F_GETFL) & O_DSYNC) hang();
    return syscall(SYS_pwrite64, fd, data, size, offset);
}
"""


def prepare(cluster, member):
    """Call this before the member starts."""
    library = cluster.directory / "hanging_disk.so"
    if not library.exists():
        command = [require_tool("cc"), "-shared", "-fPIC", "-x", "c", "-o", library, "-"]
        subprocess.run(command, input=_SOURCE, text=True, check=True)
    member.environment |= {"LD_PRELOAD": str(library), "HANG_MARKER": str(cluster.directory / f"{member.name}.hangs")}


@contextmanager
def hanging(cluster, name):
    marker = cluster.directory / f"{name}.hangs"
    marker.touch()
    try:
        yield
    finally:
        marker.unlink()
