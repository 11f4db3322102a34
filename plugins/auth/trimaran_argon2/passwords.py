"""Hashes and checks passwords. Called concurrently from several threads.

If a stored hash cannot be checked (unknown format, or too expensive), the result is False after the time of a normal
check. So users without a password, or with an unusual hash, cannot be identified by timing.
Invariants: no password and no hash appears in an error, a log line or a repr.
Source: hooks/auth.py; golang.org/x/crypto/bcrypt (only 72 bytes of a password are used).
"""

from __future__ import annotations

import secrets
from base64 import b64encode
from typing import Final

import bcrypt
from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id

from trimaran.hooks.auth import AuthError, AuthOptions, Passwords
from trimaran.hooks.log import Logger
from trimaran_argon2 import hashes as forms
from trimaran_argon2.options import MEMLIMIT_NAMES, OPSLIMIT_MAX, Argon2Options

#: bcrypt ignores the rest of a longer password. Go truncates it when comparing; Python's bcrypt 5 raises an error.
_BCRYPT_PASSWORD_BYTES: Final = 72


def open_passwords(options: AuthOptions) -> Passwords:
    chosen = options.options if isinstance(options.options, Argon2Options) else Argon2Options()
    try:
        passwords = Argon2Passwords(chosen, options.log)
        if chosen != Argon2Options() and chosen.new_hashes != "bcrypt":
            passwords.hash(b"")  # check now whether this machine can use these settings, not at the first login
    except (CryptoError, MemoryError, RuntimeError) as error:
        raise AuthError(
            f"cannot compute an Argon2id hash with memlimit {chosen.memlimit!r} ({chosen.memory_bytes} bytes): "
            "the member may not have enough memory; lower memlimit or give it more"
        ) from error
    return passwords


class Argon2Passwords:
    def __init__(self, options: Argon2Options, log: Logger) -> None:
        self._passes = options.passes
        self._memory_bytes = options.memory_bytes
        # Other members may use higher settings than this one, so libsodium's named limits are always allowed.
        self._memory_bytes_max = max(self._memory_bytes, *MEMLIMIT_NAMES.values())
        self._bcrypt_cost = options.bcrypt_cost if options.new_hashes == "bcrypt" else 0
        self._log = log
        self._warned: set[str] = set()
        self.decoy = self._make_decoy()

    def hash(self, password: bytes) -> bytes:
        if self._bcrypt_cost:
            return bcrypt.hashpw(password[:_BCRYPT_PASSWORD_BYTES], bcrypt.gensalt(self._bcrypt_cost, b"2a"))
        return argon2id.str(password, opslimit=self._passes, memlimit=self._memory_bytes)

    def _make_decoy(self) -> bytes:
        """A hash that matches no password, and costs as much to check as new hashes."""
        if self._bcrypt_cost:
            return self.hash(secrets.token_bytes(32))
        salt, digest = (b64encode(secrets.token_bytes(size)).rstrip(b"=") for size in (16, 32))
        return b"$argon2id$v=19$m=%d,t=%d,p=1$%b$%b" % (self._memory_bytes // 1024, self._passes, salt, digest)

    def verify(self, kept: bytes, password: bytes) -> bool:
        form = forms.read(kept)
        if isinstance(form, forms.Argon2id) and form.within(OPSLIMIT_MAX, self._memory_bytes_max):
            return _is_argon2id(kept, password)
        if isinstance(form, forms.Bcrypt) and form.bounded:
            return _is_bcrypt(kept, password)
        self._warn(form)
        (_is_bcrypt if self._bcrypt_cost else _is_argon2id)(self.decoy, password)
        return False

    def _warn(self, form: forms.Argon2id | forms.Bcrypt | None) -> None:
        """Log each reason once, because a user who cannot log in keeps retrying."""
        reason = _rejection_reason(form, self._memory_bytes_max)
        if reason and reason not in self._warned:
            self._warned.add(reason)
            self._log.warning("password_hash_not_checked", reason=reason)


def _rejection_reason(form: forms.Argon2id | forms.Bcrypt | None, memory_bytes_max: int) -> str:
    if isinstance(form, forms.Argon2id):
        return (
            f"a user's Argon2id hash needs more than {memory_bytes_max} bytes or {OPSLIMIT_MAX} passes; such users "
            "cannot log in to this member: raise its memlimit, or set new passwords for them"
        )
    if isinstance(form, forms.Bcrypt):
        return (
            f"a user's bcrypt hash has a cost outside 4 to {forms.BCRYPT_COST_MAX}; such users cannot log in: "
            "set new passwords for them"
        )
    return ""


def _is_argon2id(kept: bytes, password: bytes) -> bool:
    try:
        return argon2id.verify(kept, password)
    except CryptoError:
        # A wrong password, an invalid hash, or not enough memory.
        return False


def _is_bcrypt(kept: bytes, password: bytes) -> bool:
    try:
        return bcrypt.checkpw(password[:_BCRYPT_PASSWORD_BYTES], kept)
    except ValueError:
        # The salt is invalid, although its characters are allowed.
        return False
