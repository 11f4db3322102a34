"""Turns a backup URL into a destination."""

from __future__ import annotations

from trimaran_backup.deadlines import Deadline, TimedDestination
from trimaran_backup.destination import Destination
from trimaran_backup.directory import Directory
from trimaran_backup.errors import ArchiveError
from trimaran_support.locations import path_mistake
from trimaran_support.s3_url import SCHEME

#: For one call, which transfers a few megabytes at most.
DIRECTORY_DEADLINE_S = 30.0
#: One call may upload two parts of 16 MiB. boto3 notices a silent server much earlier, but not one that trickles.
S3_DEADLINE_S = 300.0


def open_destination(url: str, *, must_exist: bool = False) -> Destination:
    """Only checks the URL, without opening it. Raises ArchiveError.

    A directory that `must_exist` is never created, and counts as unreachable instead of empty while it is missing.
    """
    if url.startswith(SCHEME):
        from trimaran_backup.s3 import S3Prefix

        return TimedDestination(S3Prefix.parse(url), Deadline(S3_DEADLINE_S))
    if mistake := path_mistake(url):
        raise ArchiveError(f"the backup URL must be the path of a directory, or s3://BUCKET/PREFIX/, but {mistake}")
    return TimedDestination(Directory.parse(url, must_exist=must_exist), Deadline(DIRECTORY_DEADLINE_S))
