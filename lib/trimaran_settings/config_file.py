"""Reads configuration files: trimaran's own in TOML, and etcd's in YAML.

Both give the same settings, with line numbers. Files named .yaml or .yml are etcd's, .toml ours. Files with other names
are etcd's unless they start like TOML. A TOML file may describe a whole cluster (members.py).
"""

from __future__ import annotations

import os
import re
import tomllib
from collections import Counter
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from trimaran.file_status import exists, seems
from trimaran.runtime.base.config import ConfigError
from trimaran_settings.etcd_settings import (
    MISTAKEN_KEYS,
    NANOSECONDS,
    OFF,
    SECTION_KEYS,
    SECURITY_BLOCKS,
    SECURITY_KEYS,
    UNSUPPORTED,
    own_name,
    refusal,
)
from trimaran_settings.file_names import YAML_SUFFIXES
from trimaran_settings.members import member_settings, substituted
from trimaran_settings.model import SETTINGS
from trimaran_settings.plugin_options import OPTION_KINDS, checked_tables
from trimaran_settings.syntax import RETENTION, TEXT, URLS, ParsedDuration, Syntax, suggestion
from trimaran_support.text import NotTextError, invisible_note, text_of

#: A table's header that lacks `plugins.` before KIND.NAME.
_HEADER_WITHOUT_PLUGINS = re.compile(rf"^[ \t]*\[[ \t]*({'|'.join(OPTION_KINDS)})[ \t]*\.", re.MULTILINE)
#: In all text of a TOML file, it stands for the directory of that file.
CONFIG_DIR = "{config_dir}"
INIT_MARK, RESTORE_MARK, REMOVAL_MARK = "init-incomplete", "restore-incomplete", "member-removed"
#: The `cluster` commands put these keys in a member's file, so that it does not start in any way.
MARKS = {
    INIT_MARK: "`trimaran cluster init --from` has not finished; if it was interrupted, empty its directory and repeat it",
    RESTORE_MARK: "`trimaran cluster restore` has not finished: run the remaining `steps.sh` lines that it printed, "
    "in order, or if there were none, repeat the restore",
    REMOVAL_MARK: "this member was removed; if `trimaran cluster remove-member` was interrupted, repeat it",
}
#: The indentation of a comment or a blank line. YAML allows tabs there, but libyaml does not.
_EMPTY_INDENT = re.compile(r"^[ \t]+(?=#|$)", re.MULTILINE)
_KEY = re.compile(r"""\s*["']?([A-Za-z0-9_-]+)["']?\s*=""")


class ConfigFileError(ValueError):
    """A file that cannot be read, or has an invalid setting. The message starts with the file and line."""


@dataclass
class ConfigFile:
    """A parsed file. `values` and `lines` are keyed by flag name; `unsupported` has etcd settings trimaran lacks."""

    path: Path
    is_etcds: bool = False
    values: dict[str, Any] = field(default_factory=dict)
    lines: dict[str, int] = field(default_factory=dict)
    plugin_options: dict[str, dict[str, Any]] = field(default_factory=dict)
    unsupported: dict[str, int] = field(default_factory=dict)
    #: Each key as the file spells it, and the YAML section that it is in, if any. Both are keyed by flag name.
    spellings: dict[str, str] = field(default_factory=dict)
    sections: dict[str, str] = field(default_factory=dict)
    #: A warning for each key in MISTAKEN_KEYS.
    mistaken: list[str] = field(default_factory=list)
    #: Whether the values are those of one member of a [members] table.
    is_members: bool = False
    #: Appended to errors: see `invisible_note`.
    note: str = ""
    #: A warning for each repeated YAML key, by line.
    repeated: dict[int, str] = field(default_factory=dict)

    def place(self, setting: str) -> str:
        line = self.lines.get(setting) or self.unsupported.get(setting)
        return f"{self.path}:{line}" if line else str(self.path)

    def settings(self, only: Container[str] | None = None) -> dict[str, Any]:
        """The parsed values by keyword: all, or those in `only`. Raises ConfigFileError."""
        for mark in MARKS.keys() & self.values.keys():
            if only is None or "data_dir" in only:  # commands may still inspect its data
                raise ConfigFileError(f"{self.place(mark)}: {MARKS[mark]}")
        parsed: dict[str, Any] = {}
        for key in self.values:
            name = key.replace("-", "_")
            if only is not None and name not in only:
                continue
            if name not in SETTINGS:
                raise ConfigFileError(self._unknown(key))
            try:
                parsed[name] = self._parsed(key, SETTINGS[name].syntax)
            except ValueError as error:
                raise ConfigFileError(f"Invalid value for {self.place(key)} (--{key}): {error}{self.note}") from error
        return parsed

    def _unknown(self, key: str) -> str:
        written = self.spellings.get(key, key)
        if key in UNSUPPORTED:
            hint = " trimaran does not support this etcd setting."
        elif written in MISTAKEN_KEYS and key in self.sections:
            hint = f" Did you mean {MISTAKEN_KEYS[written]}?"
        elif key in self.sections:
            hint = suggestion(written, [*SECTION_KEYS, *SECURITY_KEYS[self.sections[key]]])
        else:
            hint = suggestion(key, ["members", "plugins", *(setting.key for setting in SETTINGS.values())])
        return f'{self.place(key)}: unknown setting "{written}"{"." if hint else ""}{hint}{self.note}'

    def is_nanoseconds(self, key: str) -> bool:
        return self.is_etcds and key in NANOSECONDS and type(self.values[key]) is int

    def _parsed(self, key: str, syntax: Syntax) -> Any:
        value = self.values[key]
        if self.is_nanoseconds(key):
            return ParsedDuration(value / 1e9)
        if syntax is URLS:
            value = TEXT.parse(value)  # an item of a list may have several
        return syntax.parse(str(value) if syntax is RETENTION else value)

    def misplaced(self, data_dir: Path | None) -> str | None:
        """A warning if `data_dir` is this file's, and was probably meant to be relative to the file."""
        written, folder = Path(str(self.values.get("data-dir", "/"))), self.path.parent
        if written != data_dir or os.path.realpath(written) == os.path.realpath(folder / written):
            return None
        if self.path.name != "member.toml" and not seems(exists, folder / written):
            return None
        return (
            f"{self.place('data-dir')}: data-dir is relative to the working directory, so it means {written.absolute()}, "
            f"not {folder / written}: run this in {folder}, or begin the paths of a TOML file with {CONFIG_DIR}/"
        )

    def ignored(self) -> list[str]:
        lacking = [f"{self.place(name)}: trimaran does not support {self.spellings[name]}" for name in self.unsupported]
        return [*lacking, *self.mistaken]


def read_config_file(path: Path, name: str | None = None, *, needs_member: bool = True) -> ConfigFile:
    """`name` selects a member if the file has several. Raises ConfigFileError."""
    text = _text(path)
    if path.suffix in YAML_SUFFIXES:
        return _from_yaml(path, text)
    try:
        return _from_toml(path, text, name, needs_member)
    except ConfigError as error:
        raise ConfigFileError(f"{path}: {error}{invisible_note(text)}") from error
    except tomllib.TOMLDecodeError as error:
        if path.suffix != ".toml" and ":" in text and not _starts_like_toml(text):
            return _from_yaml(path, text)
        raise ConfigFileError(f"{path} is not valid TOML: {error}{invisible_note(text)}") from error


def _starts_like_toml(text: str) -> bool:
    first = next((line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")), "")
    return first.startswith("[") or _KEY.match(first) is not None


def _text(path: Path) -> str:
    try:
        return text_of(path.read_bytes()).replace("\r\n", "\n")
    except OSError as error:
        raise ConfigFileError(f"cannot read {path}: {error.strerror or error}") from error
    except NotTextError as error:
        raise ConfigFileError(f"{path}:{error.line} {error}") from error


# -- TOML


def _from_toml(path: Path, text: str, name: str | None, needs_member: bool) -> ConfigFile:
    document = _parsed(text)
    settings = {key.replace("_", "-"): value for key, value in document.items()}
    found = ConfigFile(path, lines=dict(_toml_lines(text)), note=invisible_note(text))
    found.spellings = {key.replace("_", "-"): key for key in document}
    members = settings.pop("members", None)
    if members is not None and (needs_member or name or "name" in settings):
        own = member_settings(settings, members, name)
        overridden = {key.replace("_", "-"): key for key in members[own["name"]]}
        found.spellings |= overridden
        found.lines = {key: line for key, line in found.lines.items() if key not in overridden}
        found.is_members, settings = True, own
    settings = substituted(settings, CONFIG_DIR, str(path.resolve().parent))
    for kind, tables in _tables("plugins", settings.pop("plugins", {})).items():
        for plugin, table in _tables(f"plugins.{kind}", tables).items():
            found.plugin_options[f"{kind}.{plugin}"] = table
    checked_tables(found.plugin_options)
    found.values = settings
    return found


def _tables(place: str, tables: Any) -> dict[str, dict[str, Any]]:
    for name, table in tables.items() if isinstance(tables, dict) else [("NAME", None)]:
        if not isinstance(table, dict):
            raise ConfigError(f"{place}.{name} must be a table: a plugin's options go under [plugins.KIND.NAME]")
    return dict(tables)


def _parsed(text: str) -> dict[str, Any]:
    """Raises TOMLDecodeError, or ConfigError if a plugin's options are outside [plugins]."""
    try:
        settings = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        # TOML does not allow [storage.lmdb] after `storage = "lmdb"`, and its own error would not say what to do.
        if header := _HEADER_WITHOUT_PLUGINS.search(text):
            raise _misplaced_options(header[1]) from None
        raise
    for kind in OPTION_KINDS:
        if isinstance(settings.get(kind), dict):
            raise _misplaced_options(kind)
    return settings


def _misplaced_options(kind: str) -> ConfigError:
    return ConfigError(
        f"a plugin's options go under [plugins.KIND.NAME]: rename [{kind}.NAME] to [plugins.{kind}.NAME]"
    )


def _toml_lines(text: str) -> Iterator[tuple[str, int]]:
    """The line of each key outside of tables, which tomllib does not report.

    Keys inside multi-line strings are harmless.
    """
    for number, line in enumerate(text.splitlines(), 1):
        if line.lstrip().startswith("["):
            return
        match = _KEY.match(line)
        if match is not None:
            yield match[1].replace("_", "-"), number


# -- YAML


def _from_yaml(path: Path, text: str) -> ConfigFile:
    import yaml

    try:
        # libyaml accepts tabs between tokens, as etcd does; the pure Python parser does not.
        root = yaml.compose(_EMPTY_INDENT.sub("", text), getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    except yaml.YAMLError as error:
        line = mark.line + 1 if (mark := getattr(error, "problem_mark", None)) else 0
        raise ConfigFileError(f"{path} is not valid YAML: {error}{invisible_note(text, line)}") from error
    found = ConfigFile(path, is_etcds=True, note=invisible_note(text))
    if root is None:
        return found
    if not isinstance(root, yaml.MappingNode):
        raise ConfigFileError(
            f"{path}:{root.start_mark.line + 1} must be a mapping of settings, as in etcd's files{found.note}"
        )
    try:
        _take_all(found, root, yaml)
    except yaml.YAMLError as error:
        raise ConfigFileError(f"{path} is not valid YAML: {error}") from error
    return found


def _take_all(found: ConfigFile, root: Any, yaml: Any) -> None:
    loader = yaml.SafeLoader("")
    uses = _count_uses(root)
    # Merging changes a mapping in place, so note first which keys each one has itself.
    own_keys = {node: [key for key, _ in node.value] for node in uses if node.id == "mapping"}
    for mapping in sorted(own_keys, key=lambda each: each.start_mark.index):
        _check_keys(found, own_keys[mapping])
    for key, node in _pairs(loader, root, own_keys[root]):
        if key.value in SECURITY_BLOCKS and isinstance(node, yaml.MappingNode):
            pairs = _pairs(loader, node, own_keys[node])
            _take_section(
                found, key.value, [(inner, loader.construct_object(each, deep=True)) for inner, each in pairs]
            )
        elif key.value not in SECURITY_BLOCKS and not _holds_anchor(key.value, is_aliased=uses[node] > 1):
            _take(found, key.value, key, loader.construct_object(node, deep=True))


def _take_section(found: ConfigFile, section: str, pairs: list[tuple[Any, Any]]) -> None:
    has_ca = any(key.value.lower() == "trusted-ca-file" and value for key, value in pairs)
    for key, value in pairs:
        spelled = key.value.lower()
        # With `ca-file` alone, the member would trust no CA, although its operator has named one.
        is_ignored = spelled in MISTAKEN_KEYS and (has_ca or spelled != "ca-file")
        if not is_ignored:
            flag = SECURITY_KEYS[section].get(spelled, SECURITY_BLOCKS[section] + spelled)
            found.sections[flag] = section
            _take(found, flag, key, value)
        elif value:
            place = f"{found.path}:{key.start_mark.line + 1}"
            found.mistaken.append(
                f"{place}: {key.value} has no effect, as in etcd: only {MISTAKEN_KEYS[spelled]} counts"
            )


def _check_keys(found: ConfigFile, keys: list[Any]) -> None:
    """Refuse a key that is not a name, and warn of one that is repeated."""
    lines: dict[str, int] = {}
    for key in keys:
        line = key.start_mark.line + 1
        if key.id != "scalar":
            raise ConfigFileError(f"{found.path}:{line}: expected the name of a setting")
        if earlier := lines.get(key.value.lower()):
            warning = f"{found.path}:{line}: {key.value} is also set on line {earlier}: remove one of them"
            found.repeated[earlier] = warning
        lines[key.value.lower()] = line


def _pairs(loader: Any, mapping: Any, own_keys: list[Any]) -> list[tuple[Any, Any]]:
    """The pairs with merge keys (`<<: *name`) resolved. Repeated keys stay, so that no security block is lost."""
    loader.flatten_mapping(mapping)  # it lists overridden keys too, before those that win
    winners = {key.value.lower(): key for key, _ in mapping.value}
    kept = {*own_keys, *winners.values()}
    return [(key, node) for key, node in mapping.value if key in kept]


def _count_uses(root: Any) -> Counter[Any]:
    """How often each node occurs, not counting keys. Only an alias repeats one."""
    uses: Counter[Any] = Counter()
    left = [root]
    while left:
        node = left.pop()
        uses[node] += 1
        if uses[node] == 1 and node.id != "scalar":
            left += node.value if node.id == "sequence" else [value for _, value in node.value]
    return uses


def _holds_anchor(key: str, *, is_aliased: bool) -> bool:
    """Whether the key is not a setting, and exists only for its anchor. A misspelt setting must still be reported."""
    if key.startswith(("x-", ".")):
        return True
    known = [*SECURITY_BLOCKS, *UNSUPPORTED, *(setting.key for setting in SETTINGS.values())]
    return is_aliased and not get_close_matches(own_name(key.lower()).replace("_", "-"), known, 1, 0.8)


def _take(found: ConfigFile, flag: str, key: Any, value: Any) -> None:
    if value is None or value == "":
        return  # named without a value, as in etcd's own example
    name = own_name(flag.lower())  # etcd is case-insensitive here
    line = key.start_mark.line + 1
    found.spellings[name] = key.value
    if name not in UNSUPPORTED:
        found.values[name] = value
        found.lines[name] = line
        return
    if str(value) in OFF:
        return
    found.unsupported[name] = line
    if reason := refusal(found.place(name), name, value):
        raise ConfigFileError(reason)
