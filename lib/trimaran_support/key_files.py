"""Files with secret keys: who may read them, and how they are written."""

from __future__ import annotations

import os
import secrets
import shlex
import stat
from pathlib import Path

from trimaran.disk.fsync import replace_file
from trimaran.platforms import IS_WINDOWS


def exposure(path: str | Path) -> str | None:
    """A message if users other than its owner and this process's groups have access. None if it cannot be found.

    The groups are allowed because Kubernetes gives every file on a volume to the pod's `fsGroup`.
    """
    if IS_WINDOWS:  # its modes do not say who has access
        return None
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None  # reading it reports that
    is_own_group = status.st_gid in (os.getegid(), *os.getgroups())
    if not status.st_mode & (stat.S_IRWXO if is_own_group else stat.S_IRWXO | stat.S_IRWXG):
        return None
    return (
        f"{path} has mode {stat.S_IMODE(status.st_mode):04o}, so other users can read the secret key: "
        f"`chmod 600 {shlex.quote(str(path))}`, or in Kubernetes set `defaultMode: 0440` and `fsGroup`; "
        "replace the key if it may have leaked"
    )


def write_private(path: Path, data: bytes, *, like: Path | None = None, is_new: bool = False) -> None:
    """`replace_file` for an operator's directory, where NAME.new may be the next key. Raises OSError."""
    replace_file(path, data, like=like, is_new=is_new, suffix=f".{secrets.token_hex(8)}.part")
