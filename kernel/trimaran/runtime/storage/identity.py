"""The file `member` in a data directory: the member that the directory belongs to, and its incarnation.

A member's id is computed from its first peer URLs. These may change later, so the id is stored. It is not in the state
store, because a peer's snapshot replaces that.

The incarnation is a random number, drawn at every start without data. Raft is only safe if a member remembers its votes
and entries, and one that starts with an empty volume has the same id but remembers nothing. So the cluster records the
first incarnation of each member (member/duties/incarnation.py), and members refuse links from any other (greeting.py).
Invariant: the file is replaced atomically. Earlier releases restored directories without it; for those, the id follows
from the settings.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from trimaran.disk.datadir import LOCK
from trimaran.disk.fsync import replace_file
from trimaran.disk.listing import names_in
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageCorruptError, StorageForeignError
from trimaran.member.base.core import MemberRandomness

_FILE = "member"
_NO_DATA = (
    "unlike in etcd, `member` holds no data. To restore a snapshot, replace the whole directory with the result of "
    "`trimaran snapshot restore --adopt`"
)
REPLACED = f"was replaced, but {_NO_DATA}. To keep the data, put the old file back, or delete this one for instructions"
_REMOVED = "removed yes"
#: With _REMOVED, until its data has been moved aside.
_FORCED_OUT = "forced-out yes"
#: Until the first start of a restored directory.
_RESTORED = "restored yes"

#: For a member that has lost its data.
REPLACE_ADVICE = (
    "a member that has lost its votes and entries must not return. If its data still exists, start it with that. "
    "Otherwise remove it (`member remove`) if it is still listed, add it again (`member add`), and start it with a new "
    "data directory and --initial-cluster-state existing. Delete nothing before you have checked that the other members "
    "have a quorum and your keys; if they do not, see docs/disaster-recovery.md"
)


class Identity(NamedTuple):
    """The IDs of the member and the cluster that a data directory belongs to."""

    member: int
    cluster: int


def new_incarnation(random: MemberRandomness) -> int:
    """Draw an incarnation. It is never 0, which stands for an unknown one."""
    return random.getrandbits(64) | 1


def read_identity(data_dir: Path) -> Identity | None:
    """Read the member's IDs; None if none has been started or restored there. Raises StorageCorruptError."""
    return _read(data_dir)[0]


def read_incarnation(data_dir: Path) -> int:
    """0 if the file does not exist, or is from an earlier release. Raises StorageCorruptError."""
    return _read(data_dir)[1]


def mark_removed(data_dir: Path, *, by_force: bool = False) -> None:
    """Record that the cluster has removed this member, which its own log may never show. Raises OSError."""
    identity, incarnation = _read(data_dir)
    if identity is not None:
        write_identity(data_dir, identity, incarnation, removed=True, by_force=by_force or is_forced_out(data_dir))


def is_marked_removed(data_dir: Path) -> bool:
    """Whether the identity file, which must exist, marks the member as removed."""
    return _REMOVED in _lines(data_dir)


def is_forced_out(data_dir: Path) -> bool:
    """Whether the identity file, which must exist, marks the member as removed by force."""
    return _FORCED_OUT in _lines(data_dir)


def is_marked_restored(data_dir: Path) -> bool:
    return _RESTORED in _lines(data_dir)


def _lines(data_dir: Path) -> list[str]:
    return (data_dir / _FILE).read_text(encoding="ascii").splitlines()


def warn_if_replaced(data_dir: Path, log: Logger) -> None:
    """Notices an earlier copy of the file, which has the same content. Call this before the stores are opened.

    Copying the whole directory, or changing its owner, also changes `format`.
    """
    with suppress(OSError):  # a new directory, or one that is refused when it is opened
        written = max(((data_dir / name).stat().st_mtime_ns for name in names_in(data_dir) if name != _FILE), default=0)
        if (data_dir / "format").stat().st_ctime_ns < written < (data_dir / _FILE).stat().st_ctime_ns:
            reason = f"{data_dir / _FILE} was changed after the member last ran, but {_NO_DATA}"
            log.warning("member_file_changed", reason=reason)


def _read(data_dir: Path) -> tuple[Identity | None, int]:
    path = data_dir / _FILE
    try:
        lines = dict(line.split(" ", 1) for line in _lines(data_dir))
        return Identity(int(lines["member"], 16), int(lines["cluster"], 16)), int(lines.get("incarnation", "0"), 16)
    except FileNotFoundError:
        return None, 0
    except IsADirectoryError as error:
        raise StorageForeignError(f"{path} {REPLACED}") from error
    except (ValueError, KeyError) as error:
        raise StorageCorruptError(
            f"{path} cannot be read ({error}): it needs two lines, `member ID` and `cluster ID`, in hexadecimal as "
            "`etcdctl member list` prints them; write them again, or restore the directory"
        ) from error


def write_identity(
    data_dir: Path,
    identity: Identity,
    incarnation: int = 0,
    *,
    removed: bool = False,
    restored: bool = False,
    by_force: bool = False,
) -> None:
    """Durable on return. Raises OSError."""
    lines = [f"member {identity.member:x}", f"cluster {identity.cluster:x}"]
    lines += [f"incarnation {incarnation:x}"] * bool(incarnation) + [_REMOVED] * removed + [_RESTORED] * restored
    lines += [_FORCED_OUT] * by_force
    replace_file(data_dir / _FILE, "".join(f"{line}\n" for line in lines).encode())
    with suppress(FileNotFoundError):
        os.utime(data_dir / LOCK)  # tells `warn_if_replaced` that the member wrote it
