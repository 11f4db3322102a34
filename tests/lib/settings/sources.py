"""The source of small third-party plugins, each of which fits in one file."""

import re
from pathlib import Path

from tests.build import REPOSITORY


def documented(page, number=0):
    return re.findall(r"```python\n(.*?)```", (REPOSITORY / "docs/plugins" / page).read_text(), re.DOTALL)[number]


NONEMPTY = documented("index.md")
STAFF = """
from __future__ import annotations
from dataclasses import dataclass, field
from pathlib import Path
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import AuthorizerPlugin, allow
@dataclass
class Options:
    bindpw: str = field(default="", repr=False)
    sort_key: str = field(default="", metadata={"secret": False})
    search_path: str = field(default="", metadata={"path": False})
    rules: list[str | Path] = field(default_factory=list)
def open_staff(context):
    with open("opened.txt", "a") as file:
        print(context.options.bindpw, context.options.search_path, *context.options.rules, file=file)
    return lambda principal, action: allow("staff")
@hookimpl
def trimaran_authorizer():
    return AuthorizerPlugin("staff", "allows all", open_staff, Options)
"""
#: With the option `place`, its state is outside the data directory.
REMOTE = """
from dataclasses import dataclass
from pathlib import Path
from trimaran.hooks import hookimpl
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StorageOptions, StoragePlugin
@dataclass
class Options:
    password: str
    place: str = ""
def open_state(given):
    if given.options.password != "right":
        raise StorageError("wrong password")
    place = Path(given.options.place or given.data_dir)
    place.mkdir(exist_ok=True)
    return Plugins().storage("sqlite").open_state(StorageOptions(place))
@hookimpl
def trimaran_storage():
    return StoragePlugin("remote", "", None, open_state, "segments", options_type=Options)
"""
TOKENS = """
from dataclasses import dataclass, field
from trimaran.hooks import hookimpl
from trimaran.hooks.auth import AuthPlugin
@dataclass
class Options:
    seed: str = field(repr=False)
class Tokens:
    survives_revisions = False
    def __init__(self, given):
        assert given.options.seed.lower() == "zq81x"
    def resolve(self, token): pass
@hookimpl
def trimaran_auth():
    return AuthPlugin("badge", "", open_tokens=Tokens, options_type=Options)
"""


def wrapper(encrypts):
    return f"""
from trimaran.hooks import hookimpl
from trimaran.hooks.wrapper import Wrapper, WrapperPlugin
@hookimpl
def trimaran_wrapper():
    return WrapperPlugin("sealed", "", lambda given: Wrapper(), changes_format=True, encrypts={encrypts})
"""


def write(path, source):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(source)
    return path


def install(monkeypatch, kind, name, source):
    """As pip would, into the folder `site`."""
    write(f"site/{name}_plugin.py", source)
    write(f"site/{name}-1.5.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.5\n")
    write(f"site/{name}-1.5.dist-info/entry_points.txt", f"[trimaran.{kind}]\n{name} = {name}_plugin\n")
    monkeypatch.syspath_prepend(Path("site").absolute())
