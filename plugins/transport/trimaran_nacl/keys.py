"""Keys in files and in URLs.

A key is written as 64 lower-case hexadecimal digits. So each key has only one form (unlike in base32), is selected by a
double click, is the same in every tool, and has no characters with a meaning in a URL or in `--initial-cluster`. The
file of a secret key has one line, with a name that scanners for leaked secrets recognise. Knows nothing of links.
Invariants: a secret key never appears in an error or a log; a file that other users can read is not used, and no file
is overwritten.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from trimaran.disk.datadir import make_dirs
from trimaran.hooks.transport import KnownPeer, TransportError
from trimaran_nacl.noise import KeyPair, fresh_key_pair, key_pair
from trimaran_support.key_files import exposure, write_private
from trimaran_support.revoked_keys import KEY_PATTERN
from trimaran_support.sockets import host_and_port
from trimaran_support.text import NotTextError, text_of

SCHEME: Final = "nacl"
#: Default name in the data directory; the option `key_file` overrides it.
FILE_NAME: Final = "nacl.key"

_PREFIX: Final = "trimaran-nacl-secret-key-1:"


def key_in(url: str) -> bytes | None:
    """The public key in a peer URL, None if it has none. Raises TransportError for an invalid key."""
    try:
        parts = urlsplit(url)
        text, password = parts.username, parts.password
    except ValueError as error:
        raise TransportError(f"peer URL {url!r} is invalid: {error}; expected nacl://KEY@host:port") from error
    if text is None:
        return None
    if password is not None or not KEY_PATTERN.fullmatch(text):
        raise TransportError(
            f"peer URL {url!r} has no valid key before the @: expected 64 lower-case hex digits (`trimaran key show`)"
        )
    return bytes.fromhex(text)


def url_of(public: str, address: str) -> str:
    return f"{SCHEME}://{public}@{address}"


def members_with(key: bytes, known: Iterable[KnownPeer]) -> frozenset[int]:
    """The members that have this key in a peer URL."""
    return frozenset(member for member, url in known if _has(url, key))


def is_known(key: bytes, known: Iterable[KnownPeer]) -> bool:
    """Whether any member has the key. Cheap enough to call for each message."""
    prefix = f"{SCHEME}://{key.hex()}@"
    return any(url.startswith(prefix) for _, url in known)


def _has(url: str, key: bytes) -> bool:
    # Most URLs belong to other members, so their keys are compared without decoding.
    if not url.startswith(f"{SCHEME}://{key.hex()}@"):
        return False
    try:
        host_and_port(url)
    except TransportError:
        return False
    return True


def make_key(path: Path) -> str:
    """Write a new secret key to a new file; returns the public key. Raises TransportError."""
    pair = fresh_key_pair()
    try:
        make_dirs(path.parent)
        write_private(path, f"{_PREFIX}{pair.secret.hex()}\n".encode(), is_new=True)
    except FileExistsError as error:
        raise TransportError(
            f"{path} exists, and a key is never overwritten: `trimaran key show {path}` prints its public key; "
            "to rotate, generate the new key in another file"
        ) from error
    except OSError as error:
        raise TransportError(f"no key was written to {path}: {error.strerror or error}") from error
    return pair.public.hex()


def read_public_key(path: Path) -> str:
    return read_key(path).public.hex()


def read_key(path: Path) -> KeyPair:
    """Raises TransportError for a file that is missing, has no valid key, or is readable by other users."""
    try:
        with open(path, "rb") as file:
            text = text_of(file.read(1024)).strip()
    except NotTextError as error:
        raise TransportError(f"the secret key in {path} {error}") from None
    except FileNotFoundError as error:
        raise TransportError(
            f"there is no secret key in {path}: generate one with `trimaran keygen {path}`, and give the other "
            "members the public key it prints, in this member's peer URL"
        ) from error
    except OSError as error:
        raise TransportError(f"the secret key in {path} cannot be read: {error.strerror or error}") from error
    if reason := exposure(path):
        raise TransportError(reason)
    secret = text.removeprefix(_PREFIX)
    if secret == text or not KEY_PATTERN.fullmatch(secret):
        raise TransportError(
            f"{path} has no secret key in the format of `trimaran keygen`: restore it, or generate a new one"
        )
    return key_pair(bytes.fromhex(secret))


def check_own(path: Path, public: bytes, listen_urls: Iterable[str], own_urls: Iterable[str]) -> None:
    """Check that a member's URLs have its key. Only one of several own URLs needs it, so that a key can be rotated.

    Raises TransportError.
    """
    for url in listen_urls:
        if key_in(url) not in (None, public):
            raise TransportError(
                f"the key in listen URL {url} differs from {path}, whose public key is {public.hex()}: omit the key, "
                "or use the matching key file"
            )
    keys = {key_in(url): url for url in own_urls}
    if keys and public not in keys:
        raise TransportError(
            f"no peer URL of this member has the public key of {path}, {public.hex()}; they are {', '.join(keys.values())}: "
            "put the key into --initial-advertise-peer-urls and --initial-cluster, or update the member's peer URLs"
        )
