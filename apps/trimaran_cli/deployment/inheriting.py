"""The settings of a new member: those of another, without that member's addresses, paths and keys."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from trimaran_cli.deployment.existing import Deployment, MemberFolder, read_toml
from trimaran_cli.deployment.plan import Member
from trimaran_settings.config_file import CONFIG_DIR, MARKS
from trimaran_settings.members import substituted

#: The files that the command creates for the new member.
_KEYS: Final = {
    "cert-file": "server.crt",
    "key-file": "server.key",
    "peer-cert-file": "peer.crt",
    "peer-key-file": "peer.key",
    "peer-client-cert-file": "peer.crt",
    "peer-client-key-file": "peer.key",
    "plugins.transport.nacl.key-file": "nacl.key",
}
#: What a member writes to, and where that is in its own folder.
OUTPUTS: Final = {
    "data-dir": "data",
    "wal-dir": "wal",
    "state-cache-dir": "cache",
    "audit-log": "audit.log",
    "log-outputs": "server.log",
    "plugins.observer.audit.file": "audit.log",
}
_ADDRESS: Final = re.compile(r"(.*[.-])?(listen|advertise)(-[^.]*)?")
_OWN_ADDRESS: Final = re.compile(r"(listen|(initial-)?advertise)-(client|peer)-urls")
_LOOPBACK: Final = r"(localhost|127\.[\d.]+|\[?::1\]?)"
_ON_ANY_MACHINE: Final = re.compile(rf"unixs?:.*|\w+://({_LOOPBACK}|0\.0\.0\.0|\[::\]):.*")


def inherit(deployment: Deployment, model: MemberFolder, member: Member) -> tuple[Any, list[str]]:
    """The model's file for the new member, and a warning for each setting that needs attention."""
    file, warnings = read_toml(model.file), []
    others = [
        {name: table[key] for name, table, key in _settings(read_toml(each.file).unwrap())}
        for each in deployment.members
    ]
    shares_machine = re.fullmatch(_LOOPBACK, member.host) or member.host in (each.host for each in deployment.listed)
    identity = re.compile(rf"(?<![^\W_])({re.escape(model.name)}|{re.escape(model.host)})(?![^\W_])")
    for name, table, key in list(_settings(file)):
        old = table.unwrap()[key]
        differs = any(each.get(name) != old for each in others)
        new = substituted(old, f"{model.folder}/", f"{CONFIG_DIR}/")
        items = [each.strip() for each in ",".join(map(str, new if isinstance(new, list) else [new])).split(",")]
        is_personal = differs or shares_machine or identity.search(str(new))
        if name == "tiebreaker":  # it belongs to one member
            del table[key]
            continue
        if name in _KEYS and new != _KEYS[name]:
            new = f"{CONFIG_DIR}/{_KEYS[name]}"
        elif name in OUTPUTS and is_personal and any(map(_is_outside, items)):
            new = ",".join(
                dict.fromkeys(f"{CONFIG_DIR}/{OUTPUTS[name]}" if _is_outside(each) else each for each in items)
            )
        elif _ADDRESS.fullmatch(name) and not _is_portable(name, items, is_personal=bool(is_personal)):
            del table[key]
            warnings.append(f"{name} is left out, because it is an address of {model.name}")
            continue
        if new != old:
            table[key] = new
            warnings.append(f"{name} is {new}, instead of {model.name}'s path")
        elif differs:
            warnings.append(f"{name} is copied from {model.name}, but differs between the members")
    return file, warnings


def _settings(table: Any, prefix: str = "") -> Iterator[tuple[str, Any, str]]:
    """The dotted name, table and key of each setting outside the members' tables."""
    for key, value in table.items():
        name = prefix + key.replace("_", "-")
        if name not in ("name", "members", *MARKS):
            yield from _settings(value, f"{name}.") if isinstance(value, dict) else [(name, table, key)]


def _is_portable(name: str, urls: list[str], *, is_personal: bool) -> bool:
    if all("{" in each for each in urls):  # a placeholder
        return True
    return not (is_personal or _OWN_ADDRESS.fullmatch(name)) and all(map(_ON_ANY_MACHINE.fullmatch, urls))


def _is_outside(path: str) -> bool:
    """Whether the path is the same for two members on one machine."""
    is_anchored = path.startswith(("/", "~")) and not path.startswith("/dev/std")
    return "{name}" not in path and (is_anchored or ".." in path.split("/"))
