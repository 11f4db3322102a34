"""The error of everything that reads or writes an archive."""


class ArchiveError(Exception):
    """The destination has failed, or the archive cannot give what was asked for. The message says what to do."""
