"""The interface of a backend for `ordered_storage`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import ClassVar, Protocol

#: Takes `start`, `end` and `limit`. Returns the first `limit` pairs with start <= key < end, in the order of their bytes.
ReadRange = Callable[[bytes, bytes, int], Sequence[tuple[bytes, bytes]]]


class Database(Protocol):
    """An ordered map from bytes to bytes, in the files of one folder.

    `write` and `sync` are called one at a time, but not on the thread that has opened the database. Views are opened and
    read on other threads meanwhile. Keys are never empty, but values may be. Let the library's exceptions propagate.

    If the library limits the length of its keys, set the class attribute `key_bytes_max`, to 128 or more. Longer keys are
    then shortened. That is part of the stored format, so never change the value in a later version.
    """

    #: A regular expression that finds corruption in the `repr` of an exception. The member then repairs itself.
    #: Any other exception, such as that of a full disk, stops the member.
    damage: ClassVar[str]

    def __init__(self, folder: Path) -> None:
        """Open the database in `folder`, which may run the library's recovery.

        Create it only if the folder is empty: a library that has lost one of its files may otherwise delete the rest.
        If the plugin has an `options_type`, its options are a second argument.
        """

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Put these values atomically; None deletes a key, which may be missing.

        A crash may lose writes since the last `sync`. It must not leave a part of one, or a later one without an earlier one.
        """

    def sync(self) -> None:
        """Make all writes durable."""

    def view(self) -> AbstractContextManager[ReadRange]:
        """A context manager for a view that has all finished writes, and never changes."""

    def close(self) -> None:
        """Release the files. All views are closed before."""
