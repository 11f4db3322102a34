"""What a cleaner of temporary files does. Source: tmpfiles.d(5), "Age"."""

import os

from trimaran_client.process.file_locks import LockFile


def is_spared(path):
    """The test that systemd-tmpfiles makes."""
    with LockFile(path, os.open(path, os.O_RDONLY)) as directory:
        return not directory.try_lock()
