"""Creates a data directory from a snapshot file, for programs that open their own nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Unpack

from trimaran.hooks.loader import Plugins
from trimaran.platforms import require_posix
from trimaran_host.embedded.trio_node import NodeSettings, make_config
from trimaran_support.locations import expand_once
from trimaran_tools.plaintext import require_encrypted
from trimaran_tools.restore import Restored, run_restore
from trimaran_tools.snapshot_file import keyring_of


def restore_snapshot(
    path: str | Path,
    *,
    skip_hash_check: bool = False,
    bump_revision: int = 0,
    plugins: Plugins | None = None,
    encryption_key_file: str | Path | None = None,
    plaintext: bool = False,
    **settings: Unpack[NodeSettings],
) -> Restored:
    """Create a data directory from a trimaran or etcd snapshot.

    >>> _ = store.put("greeting", b"hello"), trimaran.recipes.save_snapshot_blocking(store, "backup.db")
    >>> trimaran.recipes.restore_snapshot("backup.db", data_dir="restored").revision
    2

    It blocks until it is done: in an async program, call it in a worker thread. If the new directory replaces a store with
    a backup or an audit log, then run `trimaran backup adopt` on it.

    Args:
        path: the snapshot file.
        skip_hash_check: accept a file without its SHA-256, such as etcd's own `member/snap/db`.
        bump_revision: increase the revision by this number, and mark all older revisions as compacted.
            The watches of clients that have seen newer revisions than the snapshot's then get an error.
        encryption_key_file: the keys of an encrypted snapshot.
        plaintext: restore an encrypted snapshot even if no wrapper encrypts the new directory.
        plugins: as for `open_node`.
        settings: as for `open_node`. `data_dir` is the directory to create.

    Raises ConfigError, RestoreError, StorageError or PluginError, and then creates no directory.
    """
    require_posix("a store in a directory")
    config = make_config(settings)
    if encryption_key_file is not None and not plaintext:
        advice = 'pass wrappers="encrypted" and its key_file, or plaintext=True'
        require_encrypted(config, plugins or Plugins(), path, advice)
    return run_restore(
        Path(expand_once(path)),
        config,
        skip_hash_check=skip_hash_check,
        bump_revision=bump_revision,
        plugins=plugins,
        keys=keyring_of(encryption_key_file),
    )
