"""Arguments and results of `client.auth`: permissions of roles, and the auth status."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from trimaran_client.data.requests import KeyLike, encode_key, prefix_bounds


class PermissionKind(Enum):
    """The numbers are etcd's."""

    READ = 0
    WRITE = 1
    READWRITE = 2


@dataclass(frozen=True, slots=True)
class Permission:
    r"""The permission for one key, or with `end` for [key, end). An `end` of b"\0" means: to the last key.

    Create it with `Permission.read("k")`, `Permission.write("a", "b")`, `Permission.readwrite("jobs/", prefix=True)`.
    """

    kind: PermissionKind
    key: bytes
    end: bytes | None = None

    @classmethod
    def read(cls, key: KeyLike, end: KeyLike | None = None, *, prefix: bool = False) -> Permission:
        return cls(PermissionKind.READ, *key_bounds(key, end, prefix=prefix))

    @classmethod
    def write(cls, key: KeyLike, end: KeyLike | None = None, *, prefix: bool = False) -> Permission:
        return cls(PermissionKind.WRITE, *key_bounds(key, end, prefix=prefix))

    @classmethod
    def readwrite(cls, key: KeyLike, end: KeyLike | None = None, *, prefix: bool = False) -> Permission:
        return cls(PermissionKind.READWRITE, *key_bounds(key, end, prefix=prefix))


def key_bounds(key: KeyLike, end: KeyLike | None, *, prefix: bool) -> tuple[bytes, bytes | None]:
    """The bounds of one key, of a range, or of all keys that start with `key`.

    Raises ValueError for `end` with `prefix`.
    """
    if not prefix:
        return encode_key(key), encode_key(end) if end else None
    if end is not None:
        raise ValueError(f"end={end!r} with prefix=True: the prefix {key!r} already sets the end")
    start, stop = prefix_bounds(key)
    return start, stop


@dataclass(frozen=True, slots=True)
class AuthStatus:
    """`revision` increases with every change of users, roles or permissions."""

    enabled: bool
    revision: int
