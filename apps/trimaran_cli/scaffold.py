"""The package of a new plugin: its files and their content. The texts are in templates/, in one folder for each kind.

Does not access the disk. The new package passes its own tests unchanged: tests/project/packaging builds, installs and runs it.
"""

from __future__ import annotations

import json
import keyword
import re
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.resources import files
from string import Template
from typing import Final

_TEMPLATES = files("trimaran_cli") / "templates"
_NAME: Final = re.compile(r"[a-z][a-z0-9]*(_[a-z0-9]+)*")
#: RFC 3986 allows no underscore in a scheme, and a transport's name is a scheme.
_SCHEME: Final = re.compile(r"[a-z][a-z0-9]*")
_NAME_CHARACTERS_MAX: Final = 40


@dataclass(frozen=True, slots=True)
class Scaffold:
    """The description of the new plugin of a kind, and the command that uses it."""

    summary: str
    usage: str
    modules: tuple[str, ...] = ("__init__.py",)
    #: The module of `trimaran.hooks`, if it is not named after the kind.
    interface: str = ""
    test_needs: tuple[str, ...] = ()


SCAFFOLDS: Final[Mapping[str, Scaffold]] = {
    "storage": Scaffold(
        "a journal for the log, and SQLite for the state",
        "trimaran serve --storage $name",
        ("__init__.py", "journal.py", "log.py", "state.py"),
    ),
    "wrapper": Scaffold("compresses the entries of any log store", "trimaran serve --wrappers $name"),
    "transport": Scaffold(
        "peers on one machine, over unix sockets",
        "trimaran serve --listen-peer-urls $name:///run/trimaran/one.sock ...",
    ),
    "auth": Scaffold(
        "tokens listed in a TOML file", "trimaran serve --auth-token $name,file=/etc/trimaran/tokens.toml"
    ),
    "order": Scaffold(
        "entries in a SQLite file that several processes on one machine share",
        "trimaran serve --order $name --order-option file=/var/lib/trimaran/log.db",
    ),
    "frontend": Scaffold("a member's methods as lines of text over TCP", "trimaran serve --frontend $name"),
    "authorizer": Scaffold(
        "a key prefix for each group", "trimaran serve --authorization $name,rbac", interface="policy"
    ),
    "admission": Scaffold(
        "values under a prefix must be numbers", "trimaran serve --admission $name", interface="policy"
    ),
    "observer": Scaffold("writes denied calls to a file", "trimaran serve --observers $name", interface="policy"),
    "services": Scaffold("an RPC that counts keys", "trimaran serve --services $name", test_needs=("grpcio>=1.60",)),
    "tasks": Scaffold("counts the keys under a prefix", "trimaran serve --tasks $name"),
    "pages": Scaffold("a notice for users", "trimaran serve --pages console,$name"),
    "commands": Scaffold("a command that counts keys", "trimaran $name PREFIX", ("__init__.py", "command.py")),
}


class InvalidNameError(ValueError):
    """An invalid plugin name. The message gives the reason and a valid example."""


def check_name(kind: str, name: str) -> None:
    """Raises InvalidNameError."""
    pattern, example = (_SCHEME, "mywire") if kind == "transport" else (_NAME, "my_store")
    if not pattern.fullmatch(name):
        why = "it is the scheme of peer URLs" if kind == "transport" else "it is part of a Python module's name"
        allowed = "a to z and digits" if kind == "transport" else "a to z, digits and single underscores between them"
        raise InvalidNameError(f"{name!r} is not a valid {kind} plugin name: {why}; use {allowed}, like {example}")
    if len(name) > _NAME_CHARACTERS_MAX:
        raise InvalidNameError(f"{name!r} has {len(name)} characters; the maximum is {_NAME_CHARACTERS_MAX}")
    if keyword.iskeyword(name) or keyword.issoftkeyword(name):
        raise InvalidNameError(f"{name!r} is a Python keyword; use another, like {example}")


def distribution_of(name: str) -> str:
    return f"trimaran-{name.replace('_', '-')}"


def render(kind: str, name: str, version: str) -> dict[str, str]:
    """The files of the plugin, by their path in the package. The name must have passed `check_name`."""
    scaffold = SCAFFOLDS[kind]
    module = f"trimaran_{name}"
    words = {
        "kind": kind,
        "name": name,
        "module": module,
        "distribution": distribution_of(name),
        "prefix": "".join(part.capitalize() for part in name.split("_")),
        "summary": scaffold.summary,
        "usage": Template(scaffold.usage).substitute(name=name),
        "version": version,
        "interface": scaffold.interface or kind,
        "test_needs": json.dumps(["pytest>=8", *scaffold.test_needs]),
    }

    def text(folder: str, file: str) -> str:
        return Template((_TEMPLATES / folder / f"{file}.tmpl").read_text(encoding="utf-8")).substitute(words)

    return {
        "pyproject.toml": text("common", "pyproject.toml"),
        "README.md": text("common", "README.md"),
        **{f"src/{module}/{each}": text(kind, each) for each in scaffold.modules},
        f"src/{module}/py.typed": "",
        "tests/test_contract.py": text(kind, "test_contract.py"),
    }
