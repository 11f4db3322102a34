"""The optional list of revoked public keys, in the folder of the key file. It overrides every peer URL.

Invariant: a damaged or unreadable list never makes a key valid again.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from trimaran.failures import reason_of
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import TransportError
from trimaran_nacl.keys import KEY_PATTERN
from trimaran_support.text import NotTextError, text_of
from trimaran_support.tls import Renewed

FILE_NAME: Final = "revoked-keys"


def read_revoked_keys(path: Path) -> frozenset[str]:
    """The keys in the file, spelled as in peer URLs; none if it is missing. Raises TransportError."""
    try:
        text = text_of(path.read_bytes())
    except OSError as error:
        if isinstance(error, FileNotFoundError) and not os.path.islink(path):
            return frozenset()
        raise TransportError(f"the revoked keys in {path} cannot be read: {reason_of(error)}") from error
    except NotTextError as error:
        raise TransportError(f"{path}: line {error.line} {error}") from error
    if not text:
        raise TransportError(
            f"{path} is empty, as after an interrupted copy: copy it again; delete it only if no key is revoked"
        )
    keys = [line.partition("#")[0].strip() for line in text.splitlines()]
    for number, key in enumerate(keys, 1):
        if key and not KEY_PATTERN.fullmatch(key):  # not quoted, because it may be a secret key
            raise TransportError(
                f"{path}: line {number} is not a public key: expected 64 lower-case hex digits (`trimaran key show`)"
            )
    return frozenset(filter(None, keys))


class RevokedKeys:
    """The list in a folder, which is reloaded when it has changed. Raises TransportError."""

    def __init__(self, folder: Path, log: Logger) -> None:
        path = self._path = folder.absolute() / FILE_NAME
        self._keys = Renewed("revoked_keys", [str(path)], lambda: read_revoked_keys(path), log)

    def refusal(self, key: bytes) -> str:
        """Why the key is refused, or "" if it is not listed. Costs a system call."""
        return f"its key {key.hex()} is revoked by {self._path}" if key.hex() in self._keys.get() else ""
