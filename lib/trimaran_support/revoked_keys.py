"""Reads the file of revoked NaCl keys, for the transport, the diagnostics and the `cluster` commands."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from trimaran.failures import reason_of
from trimaran.file_status import is_symlink
from trimaran.hooks.transport import TransportError
from trimaran_support.text import NotTextError, text_of

FILE_NAME: Final = "revoked-keys"
KEY_PATTERN: Final = re.compile(r"[0-9a-f]{64}")


def read_revoked_keys(path: Path) -> frozenset[str]:
    """The keys in the file, spelled as in peer URLs; none if it is missing. Raises TransportError."""
    try:
        try:
            text = text_of(path.read_bytes())
        except FileNotFoundError:
            if is_symlink(path):  # its target is missing
                raise
            return frozenset()
    except OSError as error:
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
