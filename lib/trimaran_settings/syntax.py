"""The syntax of setting values. Each parser takes the text of a flag, or a TOML, YAML or Python value.

A parser raises ValueError, and accepts its own results.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from difflib import get_close_matches
from enum import Enum
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from trimaran.api.quantities import parse_duration as parse_duration
from trimaran.api.quantities import parse_integer
from trimaran.file_status import is_file, seems
from trimaran_support.locations import expand_once, stray_characters

_UNITS_S: Final = {"s": 1.0, "m": 60.0, "h": 3600.0}
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "true", "t", "yes", "y", "on"), True),
    **dict.fromkeys(("0", "false", "f", "no", "n", "off"), False),
}


class Syntax(NamedTuple):
    """How a setting is parsed. `name` is shown in the help. A `repeated` flag can be given several times.

    `format` writes the value of a NodeConfig field as it would be given to the flag.
    """

    name: str
    parse: Callable[[Any], Any]
    repeated: bool = False
    format: Callable[[Any], Any] = lambda value: value


def suggestion(word: str, known: Iterable[str]) -> str:
    near = get_close_matches(word, list(known), 1)
    return f" Did you mean {near[0]}?" if near else ""


def _format_duration(seconds: float) -> str:
    unit = next((unit for unit in "hm" if seconds and not seconds % _UNITS_S[unit]), "s")
    return f"{seconds / _UNITS_S[unit]:f}".rstrip("0").rstrip(".") + unit


def parse_retention(text: str, *, revisions: bool) -> float:
    """`--auto-compaction-retention`: a number of revisions, or of hours, or a duration (as seconds)."""
    if not text:
        return 0.0
    if revisions:
        if not text.isdigit():
            raise ValueError(f"{text!r} is not a number of revisions, which --auto-compaction-mode=revision requires")
        return float(text)
    return float(text) * 3600 if text.isdigit() else parse_duration(text)


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _text(value: Any) -> str:
    if isinstance(value, (list, tuple)):
        return ",".join(map(_text, value))
    if isinstance(value, (str, os.PathLike)) or _is_number(value):
        return str(value)
    raise ValueError(f"{value if isinstance(value, bool) else type(value).__name__} is not a valid text")


def _integer(value: Any) -> int:
    if not isinstance(value, (int, float)):
        return parse_integer(str(value))
    if isinstance(value, bool) or value % 1:
        raise ValueError(f"{value!r} is not a valid integer.")
    return int(value)


def _boolean(value: Any) -> bool:
    found = _BOOLEANS.get(str(value).strip().lower())
    if found is None:
        raise ValueError(f"{value!r} is not a valid boolean; use true or false")
    return found


class ParsedDuration(float):
    """Seconds whose unit was given. Settings are parsed more than once, and any other number would then be refused."""

    __slots__ = ()


def _duration(value: Any) -> float:
    if isinstance(value, timedelta):
        return ParsedDuration(value.total_seconds())
    if isinstance(value, ParsedDuration) or (_is_number(value) and value in (0, math.inf)):
        return ParsedDuration(value)
    return ParsedDuration(parse_duration(str(value)))


def _seconds(value: Any) -> float:
    """A number of seconds, as in etcd, or a duration."""
    is_bare = value.isdigit() if isinstance(value, str) else _is_number(value) and not math.isnan(value)
    return float(value if is_bare else _duration(value))


def _milliseconds(value: Any) -> float:
    """A number of milliseconds, as in etcd, or a duration."""
    if isinstance(value, timedelta) or (isinstance(value, str) and re.match(r"[\d.]+ ?[nuµmshdw]", value)):
        value = _duration(value) * 1000
    return value if isinstance(value, float) and not value.is_integer() else _integer(value)


def _retention(value: Any) -> float | str:
    if isinstance(value, timedelta):
        return _format_duration(value.total_seconds())
    return float(value) if _is_number(value) else _text(value)


def _file(value: Any) -> str:
    return os.path.expanduser(_text(value))


def _path(value: Any) -> Path:
    path = Path(expand_once(_text(value)))
    if seems(is_file, path):  # opening the directory reports an error
        raise ValueError(f"{str(path)!r} is a file, not a directory.")
    return path


def _file_mode(value: Any) -> str:
    """Octal text, or a number such as Python's and TOML's 0o660."""
    text = f"{value:o}" if type(value) is int else str(value).removeprefix("0o")
    if not re.fullmatch("0?[0-7]{3}", text):
        raise ValueError(f'{value!r} is not a valid file mode; use three octal digits in quotes, such as "660"')
    return text.zfill(4)


def _plugin(value: Any) -> Any:
    """A name, a path, a module, or a plugin's declaration."""
    return value if isinstance(value, (str, os.PathLike, ModuleType)) or hasattr(value, "api_version") else _text(value)


def _plugins(value: Any) -> tuple[Any, ...]:
    """Names and paths with commas, or a list of those and of objects."""
    if isinstance(value, str):
        is_whole = hasattr(value, "source") or (value.endswith(".py") and seems(is_file, value))
        return (value,) if is_whole else tuple(name.strip() for name in value.split(",") if name.strip())
    if isinstance(value, (bool, int, float, Mapping)):
        raise ValueError(f"{value!r} is not a list of plugin names")  # noqa: TRY004
    parts = value if isinstance(value, Iterable) and not hasattr(value, "api_version") else [value]
    return tuple(each for part in parts for each in (_plugins(part) if isinstance(part, str) else [part]))


def _one_or_more_plugins(value: Any) -> Any:
    """Parse like `_plugins`, but return a single plugin without a tuple."""
    plugins = _plugins(value)
    return plugins[0] if len(plugins) == 1 else plugins


def _transports(value: Any) -> Any:
    """A list, or a mapping from the schemes."""
    return dict(value) if isinstance(value, Mapping) and value else _plugins(value or ())


def _urls(value: Any) -> tuple[str, ...]:
    is_list = isinstance(value, Iterable) and not isinstance(value, str)
    urls = tuple(url.strip() for url in map(_text, value) if url.strip()) if is_list else _plugins(_text(value))
    for url in urls:
        if mistake := stray_characters(url):
            raise ValueError(f"{url!r} is not a valid URL; {mistake}")
        if "://" not in url:
            raise ValueError(f"{url!r} is not a valid URL; use one such as http://127.0.0.1:2379")
    return urls


def parse_option(value: Any) -> tuple[str, Any]:
    if isinstance(value, tuple) and len(value) == 2:
        return value
    name, equals, text = str(value).partition("=")
    if not name or not equals:
        raise ValueError("expected NAME=VALUE")  # the value may be a password
    return name.strip(), text


def _options(value: Any) -> tuple[tuple[str, Any], ...]:
    given = value.items() if isinstance(value, Mapping) else value if isinstance(value, (list, tuple)) else [value]
    return tuple(map(parse_option, given))


def _choice_name(value: Any) -> str:
    return (value.name.replace("_", "-") if isinstance(value, Enum) else str(value)).lower()


def choice(*choices: str, empty: str | None = None) -> Syntax:
    """Make a syntax for one of `choices`. `empty` is the meaning of an empty value, where etcd accepts one."""

    def parse(value: Any) -> str:
        text = _choice_name(value)
        if not text and empty is not None:
            return empty
        if text not in choices:
            near = suggestion(repr(text), map(repr, choices))
            raise ValueError(f"{value!r} is not one of {', '.join(map(repr, choices))}.{near}")
        return text

    return Syntax(f"[{'|'.join(choices)}]", parse, format=_choice_name)


def integer_range(lowest: int, highest: int) -> Syntax:
    def parse(value: Any) -> int:
        if not lowest <= (number := _integer(value)) <= highest:
            raise ValueError(f"{number} is not in the range {lowest} to {highest}.")
        return number

    return Syntax("INTEGER", parse)


TEXT: Final = Syntax("TEXT", _text)
INTEGER: Final = Syntax("INTEGER", _integer)
BOOLEAN: Final = Syntax("BOOLEAN", _boolean)
DURATION: Final = Syntax("DURATION", _duration, format=_format_duration)
SECONDS: Final = Syntax("SECONDS", _seconds, format=_format_duration)
MILLISECONDS: Final = Syntax("MILLISECONDS", _milliseconds, format=lambda seconds: round(seconds * 1000))
DIRECTORY: Final = Syntax("DIRECTORY", _path)
FILE: Final = Syntax("FILE", _file)
FILE_MODE: Final = Syntax("MODE", _file_mode)
PLUGIN: Final = Syntax("PLUGIN", _plugin)
PLUGINS: Final = Syntax("PLUGINS", _plugins, format=_text)
ONE_OR_MORE_PLUGINS: Final = Syntax("PLUGINS", _one_or_more_plugins, format=_text)
TRANSPORTS: Final = Syntax("PLUGINS", _transports, format=",".join)
URLS: Final = Syntax("URLS", _urls, format=_text)
OPTIONS: Final = Syntax("NAME=VALUE", _options, repeated=True)
#: Text as for etcd, or revisions as a number. A file's numbers count as text.
RETENTION: Final = Syntax("TEXT", _retention, format=str)
