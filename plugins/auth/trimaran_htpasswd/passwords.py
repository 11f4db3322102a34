"""Checks passwords against an htpasswd file. Called concurrently from several threads.

The file is read for each check, and parsed if its bytes have changed: `htpasswd` can replace a hash within one
timestamp tick without changing the file's size. If the new content is invalid, the last valid content stays in use,
so that an editing mistake does not lock users out; this is logged.
Invariants: every check takes as long as the highest cost in the file; no password and no hash appears in an
error, a log line or a repr.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import bcrypt

from trimaran.hooks.auth import AuthError, AuthOptions, UserPasswords
from trimaran.hooks.log import Logger
from trimaran_htpasswd.lines import FileError, Users, read_users

#: About 200,000 users.
_FILE_BYTES_MAX: Final = 16 << 20
#: bcrypt ignores further bytes, and the bcrypt package rejects longer passwords.
_PASSWORD_BYTES: Final = 72


@dataclass(frozen=True, slots=True)
class HtpasswdOptions:
    """`file`: the path of the htpasswd file."""

    file: Annotated[str, Path] = ""

    def __post_init__(self) -> None:
        if not isinstance(self.file, str) or not self.file:
            raise ValueError(f"file is {self.file!r}; expected the path of a file written by `htpasswd -B`")


def open_user_passwords(options: AuthOptions) -> UserPasswords:
    if not isinstance(options.options, HtpasswdOptions):
        raise AuthError("htpasswd has no file: set file in the [plugins.auth.htpasswd] table")
    try:
        return HtpasswdPasswords(Path(options.options.file), options.log)
    except FileError as error:
        raise AuthError(f"file {options.options.file}: {error}") from error


class _Known(NamedTuple):
    content: bytes
    users: Users


class HtpasswdPasswords:
    """Raises FileError if the file cannot be used now."""

    def __init__(self, path: Path, log: Logger) -> None:
        self._path = path
        self._log = log
        self._known = self._read(None)
        self._logged = ""

    def verify_user(self, user: str, password: bytes) -> bool:
        users = self._current()
        kept = users.hashes.get(user)
        given = password[:_PASSWORD_BYTES]
        if kept is None:
            _spend(given, users.cost_max)
            return False
        # Each cost step doubles the work, so this check plus the steps up to the highest cost equal one at that cost.
        matches = bcrypt.checkpw(given, kept)
        for cost in range(int(kept[4:6]), users.cost_max):
            _spend(given, cost)
        return matches and b"\0" not in password  # to bcrypt, an empty password and a zero byte are the same

    def _current(self) -> Users:
        try:
            self._known = known = self._read(self._known)
        except FileError as error:
            if str(error) != self._logged:
                self._logged = str(error)
                self._log.error(
                    "htpasswd_file_refused", path=str(self._path), reason=str(error), used="the last valid version"
                )
            return self._known.users
        self._logged = ""
        return known.users

    def _read(self, known: _Known | None) -> _Known:
        try:
            with self._path.open("rb") as file:
                content = file.read(_FILE_BYTES_MAX + 1)
        except (OSError, ValueError) as error:
            reason = (error.strerror if isinstance(error, OSError) else None) or error
            raise FileError(f"it cannot be read: {reason}") from error
        if len(content) > _FILE_BYTES_MAX:
            raise FileError(f"it is larger than {_FILE_BYTES_MAX} bytes: check the path")
        return known if known is not None and content == known.content else _Known(content, read_users(content))


def _spend(password: bytes, cost: int) -> None:
    bcrypt.hashpw(password, b"$2b$%02d$%b" % (cost, b"." * 22))
