from trimaran_client.recipes import *  # noqa: F403
from trimaran_host.embedded.restoring import restore_snapshot as restore_snapshot
from trimaran_tools.snapshot_file import RestoreError as RestoreError
from trimaran_tools.snapshot_file import SnapshotStatus as SnapshotStatus
from trimaran_tools.snapshot_file import snapshot_status as snapshot_status
