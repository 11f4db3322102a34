"""Reads a folder's files, and tells its catalog what they show. A restore and `--verify` make the same checks.

Everything blocks, and raises ArchiveError.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import BinaryIO, Final, TypeVar

from trimaran_backup.catalog import Catalog, Finding
from trimaran_backup.clocks import second_of
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.files import LINK_BYTES, has_key, open_file
from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_cipher.keyring import Keyring
from trimaran_support.journal import decode_entries, fingerprint
from trimaran_tools import CLOCK_TOLERANCE_S, ReplayError

T = TypeVar("T")
#: Takes the number of files done.
Progress = Callable[[int], None]

#: Files that are downloaded ahead: most are small, so the time goes to round trips.
_AHEAD: Final = 8


def no_progress(_files: int) -> None:
    return


class Inspector:
    """It ignores the problems that the listing has shown: a file in cold storage may have been retrieved.

    With `accepts_plain`, unencrypted files are read although there are keys. With an `ahead` of 0, it uses no threads.
    """

    def __init__(
        self, catalog: Catalog, keys: Keyring | None, *, accepts_plain: bool = False, ahead: int = _AHEAD
    ) -> None:
        self.catalog = catalog
        self.findings: dict[ArchiveFile, Finding] = {}
        self._keys = keys
        self._accepts_plain = accepts_plain
        self._ahead = ahead

    def updated(self) -> Catalog:
        self.catalog = self.catalog.with_findings(self.findings)
        return self.catalog

    def can_read(self, file: ArchiveFile) -> bool:
        return not file.key_id or has_key(self._keys, file)

    @contextmanager
    def open(self, file: ArchiveFile, *, rereads: bool = False) -> Iterator[tuple[BinaryIO, int]]:
        """Like files.open_file."""
        keys = None if self._accepts_plain and not file.key_id else self._keys
        try:
            with open_file(self.catalog.folder, file, keys, rereads=rereads) as opened:
                yield opened
        except UnusableError as error:
            self.findings[file] = Finding(str(error))
            raise

    def changes(self, file: ArchiveFile) -> bytes:
        """The body of a file of changes, whose entries agree with the names of all other files."""
        with self.open(file) as (opened, size):
            body = opened.read(size)
        try:
            self._check_entries(file, body)
        except ReplayError as error:
            raise ArchiveError(f"cannot read {self.catalog.folder}{file}: {error}") from error
        return body

    def _check_entries(self, file: ArchiveFile, body: bytes) -> None:
        catalog = self.catalog
        catalog.check_entry(file.first_index - 1, int.from_bytes(body[:LINK_BYTES]), file)
        highest = catalog.point_before(file).second
        for entry in decode_entries(body[LINK_BYTES:], file.first_index):
            second = second_of(entry)
            if 0 < second < highest - CLOCK_TOLERANCE_S or second > file.end.second + CLOCK_TOLERANCE_S:
                self.findings[file] = Finding(goes_backwards=True)
            highest = max(highest, second)
            if entry.index in catalog.ends:
                catalog.check_entry(entry.index, fingerprint(entry), file)
                highest = max(highest, catalog.ends[entry.index].end.second)

    def verify(self, file: ArchiveFile) -> None:
        """An unusable file is only noted."""
        with suppress(UnusableError):
            if file.kind is FileKind.CHANGES:
                self.changes(file)
            else:
                with self.open(file):
                    pass

    def verify_all(self, progress: Progress = no_progress) -> Catalog:
        self.catalog.check_origin()
        with closing(self.map(self.verify, self.catalog.files)) as results:
            for done, _ in enumerate(results, 1):
                progress(done)
        if self.updated().problems:
            self.catalog = self.catalog.without_expired()
        return self.catalog

    def map(self, read: Callable[[ArchiveFile], T], files: Iterable[ArchiveFile]) -> Generator[T, None, None]:
        """The results in order, with a few files read ahead."""
        if not self._ahead:
            yield from map(read, files)
            return
        with ThreadPoolExecutor(self._ahead) as pool:
            pending: deque[Future[T]] = deque()
            for file in files:
                pending.append(pool.submit(read, file))
                if len(pending) == self._ahead:
                    yield pending.popleft().result()
            while pending:
                yield pending.popleft().result()
