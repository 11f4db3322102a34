"""Tells a starting node what is at its backup URL, before it writes there. Everything here blocks."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from trimaran.hooks.loader import make_options
from trimaran.node import read_identity
from trimaran_backup import trimaran_tasks
from trimaran_backup.claims import Root
from trimaran_backup.destination import listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import write_note
from trimaran_backup.tenure import TenureState, read_tenure
from trimaran_backup.urls import open_destination


def place_of(options: Mapping[str, Any]) -> tuple[str, bool]:
    """The task's URL in its one true spelling, and its option `restore`. Raises PluginError."""
    parsed = make_options(trimaran_tasks(), options)
    try:
        return str(open_destination(parsed.url)), parsed.restore
    except ArchiveError:  # opening the task reports it
        return "", parsed.restore


def has_other_cluster(url: str, data_dir: Path) -> bool:
    """Whether a store or cluster other than the directory's has written to the archive. Raises ArchiveError, StorageError."""
    identity = read_identity(data_dir)
    cluster_id = identity.cluster if identity else 0
    root = Root(listing(open_destination(url)))
    return any(folder.cluster_id != cluster_id for folder in root.folders.values())


def check_writable(url: str, data_dir: Path) -> None:
    """Write and delete a note that readers ignore. Raises ArchiveError, StorageError."""
    destination, name = open_destination(url), f"probe-{secrets.token_hex(4)}"
    root, tenure = Root(listing(destination)), read_tenure(data_dir)
    # With another AWS_ENDPOINT_URL, the same URL leads to another server.
    if tenure and tenure.state is TenureState.OWNER and tenure.url == url and not root.claim_of(tenure.folder_id):
        raise ArchiveError(f"{url} lacks this store's claim")
    write_note(destination, name, b"")
    destination.delete(name)
