"""Hides secrets in settings that are shown to someone. It goes by names and by the form of URLs, for any plugin."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from trimaran.hooks.frontend import SECRET_SETTINGS

HIDDEN: Final = "***"
_WORDS: Final = r"(?:password|passwd|passphrase|pass|pwd|secret|token|credential|dsn|authorization|key|sig|signature)s?"
#: A name that ends with such a word, or has the strongest ones anywhere and is not that of a file.
_SECRET_NAME: Final = re.compile(
    rf"(?:.*[-_.]|api)?{_WORDS}|(?!.*(?:file|path|dir)$).*(?:password|secret).*", re.IGNORECASE
)
#: Settings with such names that hold no secret.
_PUBLIC: Final = (
    "auth-token",
    "auth-passwords",
    "authorization",
    "initial-cluster-token",
    "discovery-key",
    "max_keys",
    "max-keys",
)
#: Up to the last "@", because people put "/", "@" and spaces into passwords without escaping them. A NaCl key is public.
_USER_INFO: Final = re.compile(r"(://)(?![0-9a-f]{64}@)(?:(?!://).)*@|^()[^\s:/@]+:(?!//)[^\s]*@")
_PARAMETER: Final = re.compile(r"([\w.-]+)\s*[=:]\s*")


def without_secrets(name: str, value: Any) -> Any:
    """The value of a setting or of a plugin's option, with HIDDEN in place of its secrets."""
    if value and name not in _PUBLIC and (name in SECRET_SETTINGS or _is_secret(name)):
        return HIDDEN
    if isinstance(value, Mapping):
        return {key: without_secrets(str(key), each) for key, each in value.items()}
    if isinstance(value, (list, tuple)):
        return [without_secrets("", each) for each in value]
    if not isinstance(value, str):
        return value
    value = _USER_INFO.sub(rf"\1{HIDDEN}@", value)
    for found in _PARAMETER.finditer(value):
        if _is_secret(found[1]):  # where its value ends depends on a syntax that is not known here
            return value[: found.end()] + HIDDEN
    return value


def _is_secret(name: str) -> bool:
    return bool(_SECRET_NAME.fullmatch(re.sub("(?<=[a-z])(?=[A-Z])", "_", name)))
