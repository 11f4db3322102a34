"""The contract suites of the auth plugins that tests/apps/testing also runs with injected defects."""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar

import bcrypt

import trimaran_htpasswd
import trimaran_jwt
import trimaran_jwt.oidc
import trimaran_simple
from tests.plugins.auth.asking import asked
from tests.plugins.auth.keys import key_files
from trimaran_testing.auth import (
    Clock,
    Provider,
    TokensContract,
    UserPasswordsContract,
)


class HtpasswdSuite(UserPasswordsContract):
    long_passwords = False

    def open(self, folder: Path) -> Provider:
        passwords = [("alice", b"correct horse"), ("Zoë B", b"x" * 80), ("root", "pässwörd".encode())]
        lines = [f"{user}:{bcrypt.hashpw(password[:72], bcrypt.gensalt(4)).decode()}" for user, password in passwords]
        files = {name: folder / name for name in ("users", "plain", "reversed", "cut")}
        files["users"].write_text("\n".join(lines))
        files["plain"].write_text("alice:correct horse\n")
        files["reversed"].write_text("correct horse\n")
        files["cut"].write_text(lines[0][:-1])
        return Provider(
            trimaran_htpasswd.trimaran_auth(),
            {"file": str(files["users"])},
            refused=[
                {},
                *({"file": str(path)} for name, path in files.items() if name != "users"),
                {"file": str(folder)},
            ],
            passwords=passwords,
            secrets=["correct horse", *(line.partition(":")[2][:20] for line in lines)],
        )


class SimpleSuite(TokensContract):
    def open(self, folder: Path) -> Provider:
        return Provider(trimaran_simple.trimaran_auth())


class AudienceSuite(TokensContract):
    """Tokens of members with the same key, each wrong in one way."""

    can_take_back = False
    options: ClassVar[dict[str, Any]] = {"audience": "trimaran", "kid": "1"}

    def open(self, folder: Path) -> Provider:
        private, _ = key_files(folder, "EdDSA")
        broken = folder / "broken.key"
        broken.write_text("a secret that is not a key")
        return Provider(
            trimaran_jwt.trimaran_auth(),
            {"priv_key": str(private), **self.options},
            refused=[{"priv_key": str(broken)}],
            secrets=["a secret that", private.read_text().splitlines()[1]],
        )

    def refused_tokens(self, folder: Path) -> dict[str, str]:
        right = {"priv_key": str(key_files(folder, "EdDSA")[0]), **self.options}
        other_key = str(key_files(folder, "EdDSA", 1)[0])
        late = Clock()
        late.pass_s(-3600)
        return {
            "made for another audience": _issued(right | {"audience": "other"}),
            "made for nobody in particular": _issued(right | {"audience": ""}),
            "expired": _issued(right, late),
            "signed with another key": _issued(right | {"priv_key": other_key}),
            "signed with a key of another name": _issued(right | {"kid": "2"}),
        }


def _issued(options: dict[str, Any], clock: Clock | None = None) -> str:
    plugin = trimaran_jwt.trimaran_auth()
    assert plugin.open_tokens is not None
    return plugin.open_tokens(asked(plugin, clock, **options)).issue("root", 3)
