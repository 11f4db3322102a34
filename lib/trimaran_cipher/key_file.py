"""The key file: one line per key, `active ID SECRET` or `standby ID SECRET`, with the secret in base64.

The active key encrypts; all keys decrypt. The ID is derived from the secret, so it also detects a damaged line.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import NamedTuple

from trimaran.file_status import exists
from trimaran.hooks.storage import StorageError
from trimaran_cipher.cipher import Key
from trimaran_support.key_files import write_private
from trimaran_support.text import NotTextError, text_of

ACTIVE, STANDBY = "active", "standby"


class KeyFileError(StorageError):
    """The key file cannot be read or written, or is invalid. The text never contains a secret."""


class KeyFile(NamedTuple):
    """`keys` includes the active key."""

    active: Key
    keys: tuple[Key, ...]

    @property
    def upcoming(self) -> tuple[Key, ...]:
        """The keys that were added after the active one."""
        return self.keys[self.keys.index(self.active) + 1 :]

    def role(self, key: Key) -> str:
        return ACTIVE if key is self.active else STANDBY


def retired_path(path: Path, key_id: str) -> Path:
    """Where `remove-key` keeps its copy of a key, which is a key file itself."""
    path = path.resolve()
    return path.with_name(f"{path.name}.{key_id}.retired")


def read_key_file(path: Path) -> KeyFile:
    try:
        text = text_of(path.read_bytes())
    except OSError as error:
        raise KeyFileError(
            f"cannot read the key file {path}: {error.strerror or error}. Existing data needs its original key file; "
            "for a new deployment, create one with `trimaran encryption add-key`"
        ) from error
    except NotTextError as error:
        raise KeyFileError(f"the key file {path}, line {error.line} {error}") from None
    lines = [
        _parse(f"{path}, line {number}", line)
        for number, line in enumerate(map(str.strip, text.splitlines()), 1)
        if line and not line.startswith("#")
    ]
    active = [key for role, key in lines if role == ACTIVE]
    if len(active) != 1:
        raise KeyFileError(f"the key file {path} must have exactly one active key, but has {len(active)}")
    if len({key.id for _, key in lines}) != len(lines):
        raise KeyFileError(f"the key file {path} lists a key ID twice")
    return KeyFile(active[0], tuple(key for _, key in lines))


def _parse(place: str, line: str) -> tuple[str, Key]:
    try:
        role, key_id, secret = line.split()
        key = Key(base64.b64decode(secret, validate=True))
    except ValueError:
        raise KeyFileError(f"{place}: expected a role, a key ID and 32 bytes in base64") from None
    if role not in (ACTIVE, STANDBY):
        raise KeyFileError(f"{place}: the role must be {ACTIVE} or {STANDBY}")
    if key.id != key_id:
        raise KeyFileError(f"{place}: the key does not match its ID; restore the file from a backup")
    return role, key


def write_key_file(path: Path, contents: KeyFile, like: Path | None = None, *, is_new: bool = False) -> None:
    """Replace the file atomically and durably. It keeps its owner and mode; a new file gets those of `like`, or 0600.

    If it `is_new`, an existing file is an error, and stays unchanged.
    """
    lines = [f"{contents.role(key)} {key.id} {base64.b64encode(key.secret).decode()}\n" for key in contents.keys]
    path = path.resolve()
    try:
        write_private(path, "".join(lines).encode(), like=path if exists(path) else like, is_new=is_new)
    except OSError as error:
        raise KeyFileError(f"cannot write the key file {path}: {error.strerror or error}") from error
