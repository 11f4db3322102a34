"""What a member's process uses, and the check that it returns to its baseline."""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.system.cluster.harness import ClusterFailedError, wait_for
from trimaran_server.services.maintenance import recent_entries

MIB = 1024 * 1024


class Usage(NamedTuple):
    memory_mib: int
    open_files: int
    unnamed_files: int
    disk_mib: int


#: What may stay above the baseline: memory that the allocator keeps, connections that a pool opens on demand, and the
#: log's spare segments.
SLACK = Usage(memory_mib=96, open_files=6, unnamed_files=0, disk_mib=48)


def unnamed(files):
    return [each for each in files if each.endswith("(deleted)")]


def open_files(member):
    targets = []
    for descriptor in Path(f"/proc/{member.server.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            targets.append(os.readlink(descriptor))
    return targets


def usage_of(member):
    targets = open_files(member)
    disk = 0
    for path in member.data_dir.rglob("*"):
        with suppress(FileNotFoundError):
            disk += path.stat().st_blocks * 512
    return Usage(member.resident_mib(), len(targets), len(unnamed(targets)), disk // MIB)


def highest_usage(cluster):
    return Usage(*map(max, zip(*map(usage_of, cluster.members.values()), strict=True)))


def with_full_backup_buffer(usage):
    """The large entries that trim a shared log fill the buffer of recent entries."""
    return usage._replace(memory_mib=usage.memory_mib + recent_entries.BYTES_MAX // MIB)


def wait_for_baseline(cluster, baseline, names=Usage._fields, within_s=30):
    """Returns the usage once these of its fields are back."""

    def returned():
        usage = highest_usage(cluster)
        return all(getattr(usage, name) <= getattr(baseline, name) + getattr(SLACK, name) for name in names) and usage

    try:
        return wait_for("the usage is back at its baseline", returned, within_s)
    except ClusterFailedError:
        now = {name: (usage_of(member), unnamed(open_files(member))) for name, member in cluster.members.items()}
        raise ClusterFailedError(f"the usage stays above its baseline {baseline}: {now}") from None
