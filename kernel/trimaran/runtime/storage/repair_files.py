"""Two small files in the data directory that a repair depends on, because it cannot read the state.

`peers` lists the cluster's members, unless this one has always been alone. `repairing` exists from the decision to repair
until the new state is durable, so that a restart neither serves the old state nor takes an empty one for a new member.
All functions block, and raise StorageError.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from trimaran.api import messages as pb
from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageError
from trimaran.mvcc.checksums import seal, unseal
from trimaran.mvcc.errors import ChecksumError
from trimaran.runtime.storage.identity import read_identity
from trimaran.state.membership import MemberInfo, member_info

_PEERS: Final = "peers"
_REPAIRING: Final = "repairing"
_EARLIER: Final = f"the file `{_REPAIRING}` records an unfinished repair, which began because "
REQUESTED: Final = f"the file `{_REPAIRING}` requests a repair"
#: Part of the reason if the member was outvoted. Like REQUESTED, it is stored in that file, so it must not change.
OUTVOTED: Final = "has different data from the other members"
#: For a state that is empty while `repairing` exists.
INTERRUPTED: Final = (
    "a repair was interrupted or requested. It runs when the member starts normally; an interrupted one may have moved "
    "the old state to the folder `damaged`"
)


@contextmanager
def _accessing(path: Path) -> Iterator[Path]:
    try:
        yield path
    except OSError as error:
        raise StorageError(f"{path} cannot be accessed: {error.strerror or error}") from error


def read_peers(data_dir: Path) -> list[MemberInfo] | None:
    """None if the file is missing or damaged."""
    with _accessing(data_dir / _PEERS) as path, suppress(FileNotFoundError, ChecksumError):
        listed = pb.MemberListResponse.FromString(unseal(b"", path.read_bytes()))
        return [member_info(member) for member in listed.members]
    return None


def is_clustered(data_dir: Path) -> bool:
    """Whether the file lists any member but the directory's own. A removed member's file may list just one."""
    peers = read_peers(data_dir) or []
    if len(peers) != 1:
        return len(peers) > 1
    own = read_identity(data_dir)
    return own is not None and peers[0].id != own.member


def write_peers(data_dir: Path, members: Sequence[MemberInfo]) -> None:
    with _accessing(data_dir / _PEERS) as path:
        if (len(members) > 1 or exists(path)) and read_peers(data_dir) != members:
            listed = pb.MemberListResponse(members=[member.message() for member in members])
            replace_file(path, seal(b"", listed.SerializeToString()))


def _read_mark(data_dir: Path) -> str | None:
    with _accessing(data_dir / _REPAIRING) as path, suppress(FileNotFoundError):
        return path.read_text(encoding="utf-8", errors="replace").strip()
    return None


def unfinished_repair(data_dir: Path) -> str | None:
    """The reason for a repair that was interrupted, or that an operator has requested with an empty file."""
    reason = _read_mark(data_dir)
    if reason is None:
        return None
    return f"{_EARLIER}{reason}" if reason else REQUESTED


def is_suspicion(reason: str) -> bool:
    """Whether reading the state again can show that this reason for a repair has passed."""
    return REQUESTED not in reason and OUTVOTED not in reason


def has_repair_begun(data_dir: Path) -> bool:
    return bool(_read_mark(data_dir))


def mark_repairing(data_dir: Path, reason: str) -> None:
    with _accessing(data_dir / _REPAIRING) as path:
        replace_file(path, reason.encode("utf-8", "replace"))


def unmark_repairing(data_dir: Path) -> None:
    with _accessing(data_dir / _REPAIRING) as path:
        path.unlink(missing_ok=True)
        fsync_dir(data_dir)
