"""What the fields of a plugin's dataclass say about its options, and the references that stand for secrets."""

from __future__ import annotations

import collections.abc
import dataclasses
import os
import sys
import typing
from collections import ChainMap
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

FROM_FILE: Final = "from_file"
FROM_ENV: Final = "from_env"
_SECRET_BYTES_MAX: Final = 1 << 20


class SecretUnavailableError(ValueError):
    """The file or variable that a reference names is missing, unreadable or empty."""


class OptionField(NamedTuple):
    """One declared option of a plugin.

    `hint` is `object` if the type cannot be resolved. `is_secret` and `is_path` are None if the field does not say.
    """

    field: dataclasses.Field[Any]
    hint: Any
    is_secret: bool | None
    is_path: bool | None

    @property
    def is_required(self) -> bool:
        return self.field.init and self.field.default is self.field.default_factory is dataclasses.MISSING

    @property
    def takes_reference(self) -> bool:
        """Whether the option can come from a file or a variable.

        A secret can, and so can any text that is not a path. A field that accepts a table gets it as it is.
        """
        parts = parts_of(self.hint)
        is_table = any(isinstance(each, type) and issubclass(each, Mapping) for each in parts)
        is_text = str in parts or bytes in parts
        return not is_table and bool(self.is_secret or (is_text and not self.is_path))

    @property
    def literals(self) -> list[str]:
        return [each for each in parts_of(self.hint) if isinstance(each, str)]


@lru_cache(maxsize=256)
def option_fields(options_type: type | None) -> Mapping[str, OptionField]:
    found = {}
    for field in dataclasses.fields(options_type) if options_type else ():
        hint = _resolved(options_type, field)
        is_secret = field.metadata.get("secret") if field.repr else True
        is_path = field.metadata.get("path", Path in parts_of(hint) or None)
        found[field.name] = OptionField(field, hint, is_secret, is_path)
    return found


def _resolved(options_type: Any, field: dataclasses.Field[Any]) -> Any:
    """Resolve one field's type. `get_type_hints` on the whole class fails if any type is a TYPE_CHECKING import."""
    owner = next(
        each for each in options_type.__mro__[::-1] if field in vars(each).get("__dataclass_fields__", {}).values()
    )
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    names = ChainMap(
        module, dict(vars(owner)), {name: getattr(collections.abc, name) for name in collections.abc.__all__}
    )
    holder = type("Holder", (), {"__annotations__": {"value": field.type}})
    try:
        return typing.get_type_hints(holder, module, names, include_extras=True)["value"]
    except (NameError, AttributeError, SyntaxError, TypeError):
        return object


def parts_of(hint: Any) -> list[Any]:
    """The types and literal values of which a type is made, at any depth."""
    return [typing.get_origin(hint) or hint, *(each for part in typing.get_args(hint) for each in parts_of(part))]


def reference_in(value: Any) -> tuple[str, str] | None:
    """FROM_FILE and a path, or FROM_ENV and a variable's name; None if the value is not a reference."""
    if isinstance(value, Mapping) and len(value) == 1:
        ((key, place),) = value.items()
        if (source := str(key).replace("-", "_")) in (FROM_FILE, FROM_ENV) and isinstance(place, str | os.PathLike):
            return source, os.fspath(place)
    return None


def read_secret(source: str, place: str) -> str:
    """The text, without a final line ending. An empty one is refused, because it often turns a password check off."""
    what = f"the variable {place}" if source == FROM_ENV else f"the file {place}"
    try:
        text = (os.environ[place] if source == FROM_ENV else _file_text(place)).rstrip("\r\n")
    except KeyError:
        raise SecretUnavailableError(f"{what} is not set") from None
    except OSError as error:
        raise SecretUnavailableError(f"{what} cannot be read: {error.strerror or error}") from None
    if not text:
        raise SecretUnavailableError(f"{what} is empty")
    return text


def _file_text(path: str) -> str:
    with open(os.path.expanduser(path), "rb") as file:
        data = file.read(_SECRET_BYTES_MAX + 1)
    if len(data) > _SECRET_BYTES_MAX:
        raise OSError("it is larger than 1 MiB")
    with suppress(UnicodeDecodeError):  # its text would quote a byte of the secret
        text = data.decode("utf-8-sig")
        if "\0" not in text:  # ASCII in a wider encoding would otherwise pass as another secret
            return text
    raise OSError("it is not UTF-8: save the file as UTF-8")
