"""The options of `--auth-token jwt,...` with etcd's names (with underscores for dashes), and those for key rotation.

Source: etcd server/auth/options.go (names, the default time to live).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final

from trimaran.api.quantities import parse_duration

METHODS: Final = (
    "EdDSA",
    *(f"{family}{bits}" for family in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)),
)
#: A token without a key name is checked with each key.
PUB_KEYS_MAX: Final = 16
_LEEWAY_S_MAX: Final = 300.0


@dataclass(frozen=True, slots=True)
class JwtOptions:
    """Key files are PEM. An EdDSA key may also be 32 raw bytes, or 64 hexadecimal digits.

    Attributes:
        sign_method: the only accepted signature algorithm: `EdDSA`, or, with the extra `jwt`, `RS`, `PS`, `ES` or `HS`
            with `256`, `384` or `512`.
        priv_key: the file with the signing key; for `HS...`, with the secret.
        pub_key: the file with the public key. Not needed with `priv_key`; alone, it verifies tokens but issues none.
        kid: the name of that key, which is added to tokens.
        pub_keys: a table of up to 16 more public key files, by name. If any key has a name, a token that names a key
            is verified with that key only.
        ttl: the lifetime of a token: a duration such as `"10m"`, or seconds. Defaults to `--auth-token-ttl`.
        audience: the `aud` that tokens get, and must have. If it is not set, tokens with an `aud` are rejected.
        leeway_s: the clock skew, in seconds, that is allowed when `exp` and `nbf` are checked.
    """

    sign_method: str = "EdDSA"
    priv_key: Annotated[str, Path] = ""
    pub_key: Annotated[str, Path] = ""
    kid: str = ""
    pub_keys: Mapping[str, Annotated[str, Path]] = field(default_factory=dict)
    ttl: str | float = ""
    audience: str = ""
    leeway_s: float = 5.0

    def __post_init__(self) -> None:
        if self.sign_method not in METHODS:
            raise ValueError(f"sign_method is {self.sign_method!r}; expected one of {', '.join(METHODS)}")
        for option in ("priv_key", "pub_key", "kid", "audience"):
            if not isinstance(getattr(self, option), str):
                raise TypeError(f"{option} is {getattr(self, option)!r}; expected a string")
        _check_named(self.pub_keys)
        if self.ttl_s is not None and not 0 < self.ttl_s < 1e10:
            raise ValueError(f"ttl is {self.ttl!r}; expected a positive duration such as 5m")
        if not _is_number(self.leeway_s) or not 0 <= self.leeway_s <= _LEEWAY_S_MAX:
            raise ValueError(f"leeway_s is {self.leeway_s!r}; expected 0 to {_LEEWAY_S_MAX:g} seconds")

    @property
    def ttl_s(self) -> float | None:
        """None if it is not set. Raises ValueError."""
        if self.ttl == "":
            return None
        return float(self.ttl) if _is_number(self.ttl) else seconds("ttl", self.ttl)


def _check_named(pub_keys: object) -> None:
    fits = isinstance(pub_keys, Mapping) and all(
        isinstance(part, str) and part for pair in pub_keys.items() for part in pair
    )
    if not fits:
        raise ValueError(
            'pub_keys must be a table from names to files: pub_keys = {"2026-10" = "/etc/trimaran/10.pem"}'
        )
    assert isinstance(pub_keys, Mapping)
    if len(pub_keys) > PUB_KEYS_MAX:
        raise ValueError(f"pub_keys has {len(pub_keys)} keys, more than {PUB_KEYS_MAX}: remove the keys of old tokens")


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def seconds(option: str, text: object) -> float:
    """Reads a duration. Raises ValueError."""
    try:
        return parse_duration(str(text))
    except ValueError:
        raise ValueError(
            f"{option} is {text!r}; expected a duration such as 90s, 10m or 1h30m, with its unit"
        ) from None
