"""Turns an ordered key-value library into a storage backend. docs/plugins/storage.md has an example.

The backend is a class with four methods (`Database`). This package adds the encodings, the sizes, `install` and `defragment`.
"""

from __future__ import annotations

import re
from functools import partial

from trimaran.hooks.storage import StorageOptions, StoragePlugin
from trimaran_support.ordered.database import Database, ReadRange
from trimaran_support.ordered.folders import Folders, state_files
from trimaran_support.ordered.rows import Encoding
from trimaran_support.ordered.state import OrderedState

__all__ = ["Database", "ReadRange", "ordered_storage"]


def ordered_storage(
    name: str, summary: str, database: type[Database], options_type: type | None = None
) -> StoragePlugin:
    """Declare a storage plugin that keeps the state in `database`, and the Raft log in the built-in `segments`.

    >>> @hookimpl  # doctest: +SKIP
    ... def trimaran_storage():
    ...     return ordered_storage("simple", "one table in SQLite", Database)

    docs/plugins/storage.md has a complete `Database`, with its methods `write`, `sync`, `view` and
    `close`.

    The log is not kept in the library, because a log must detect its own damage, and a library may
    silently drop everything after one wrong byte.

    Args:
        name: the value of `--storage`. The state's files in the data directory begin with it.
        summary: a few words for `trimaran plugins`.
        database: the class. It is called with a folder, which is empty or contains the database.
        options_type: a dataclass for the table `[plugins.storage.NAME]`. If it is given, the class gets
            an instance of it as a second argument.

    Raises ValueError if the class's `key_bytes_max` is too small, or if its `damage` is missing or
    matches every error.
    """
    if re.search(getattr(database, "damage", None) or "", ""):
        raise ValueError(f"{database.__name__}.damage must be a regular expression for the errors that mean corruption")
    encoding = Encoding(getattr(database, "key_bytes_max", None))
    open_state = partial(_open_state, name, database, encoding, takes_options=options_type is not None)
    return StoragePlugin(
        name,
        summary,
        None,
        open_state,
        default_log="segments",
        state_files=state_files(name),
        options_type=options_type,
    )


def _open_state(
    name: str, database: type[Database], encoding: Encoding, options: StorageOptions, *, takes_options: bool
) -> OrderedState:
    arguments = (options.options,) if takes_options else ()
    return OrderedState(Folders(name, database, options, arguments), encoding)
