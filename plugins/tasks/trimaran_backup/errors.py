"""The errors of everything that reads or writes an archive."""


class ArchiveError(Exception):
    """The destination has failed, or the archive cannot give what was asked for. The message says what to do."""


class UnusableError(ArchiveError):
    """One file is missing, damaged, in cold storage, or needs another key. Other files may replace it."""


class ForbiddenError(ArchiveError):
    """A file or folder belongs to another user."""


class MixedHistoriesError(ArchiveError):
    """A folder has files from several histories."""
