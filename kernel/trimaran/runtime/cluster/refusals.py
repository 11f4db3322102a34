"""What a member says when it refuses to start. findings.py fills in the fields."""

from __future__ import annotations

from typing import Final

from trimaran.hooks.storage import StorageCorruptError, StorageForeignError
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.cluster.damage import NO_REPAIR_ADVICE, RESTORE_ADVICE
from trimaran.runtime.cluster.decision import Refusal
from trimaran.runtime.storage.identity import REPLACE_ADVICE, REPLACED
from trimaran.runtime.storage.repair_files import INTERRUPTED
from trimaran.runtime.storage.stores import LOG_ADVICE

_DAMAGED: Final = "{dir}: {reason}. The member cannot start: {withdraw}"
KEEP_ADVICE: Final = (
    "To keep the data, recreate the file `member` with the two lines `member ID` ({listed}) and `cluster {cluster:x}`"
)

REFUSALS: Final[dict[Refusal, tuple[type[Exception], str]]] = {
    Refusal.DAMAGED_AND_UNKNOWN: (
        StorageCorruptError,
        f"{_DAMAGED}replace it if the cluster has other members. Otherwise {RESTORE_ADVICE}",
    ),
    Refusal.DAMAGED_AND_ALONE: (StorageCorruptError, _DAMAGED + RESTORE_ADVICE),
    Refusal.DAMAGED_AGAIN: (StorageCorruptError, _DAMAGED + "its repair has just ended, so check its disk"),
    Refusal.REPAIRS_OFF: (StorageCorruptError, _DAMAGED + NO_REPAIR_ADVICE),
    Refusal.TOO_NEW: (StorageForeignError, "{dir}: {objection}"),
    Refusal.REPAIR_INTERRUPTED: (StorageForeignError, "{dir} has no state: " + INTERRUPTED),
    Refusal.LOG_WITHOUT_STATE: (
        StorageForeignError,
        "the log has entries, but the state store is empty: data is missing, or they belong to different members. "
        "If the storage options point to the wrong location, correct them. "
        "If the log is this member's own, create an empty file `repairing` in the data directory to fetch the state "
        "from another member. Otherwise replace the member, or if it is alone, restore a backup or run `trimaran salvage` "
        "(docs/disaster-recovery.md)",
    ),
    Refusal.LOG_MISMATCH: (StorageForeignError, "{mismatch}. " + LOG_ADVICE),
    Refusal.DATA_MISSING: (
        ConfigError,
        "{dir} belongs to member {own.member:x} of cluster {own.cluster:x}, but its data is missing. If the "
        "storage options point to the wrong location, correct them. If the member was about to join the cluster, start it with "
        "--initial-cluster-state existing. If the data is lost, replace the member or restore a snapshot "
        "(docs/disaster-recovery.md). For a new cluster, use another --data-dir",
    ),
    Refusal.NOTHING_TO_FORCE: (
        ConfigError,
        "{dir} has no data, so --force-new-cluster would remove the members that have it: start without that flag",
    ),
    Refusal.FILE_DELETED: (
        StorageForeignError,
        "{dir}/member is missing, but the data is still there: unlike in etcd, deleting `member` does not reset "
        "a member. To start without data, empty {dir}. " + KEEP_ADVICE,
    ),
    Refusal.FILE_REPLACED: (StorageForeignError, "{dir}/member " + REPLACED),
    Refusal.REMOVED: (
        StorageForeignError,
        "member {own.member:x} has been permanently removed from the cluster: move {dir} aside; to rejoin, it "
        "must be added again with `member add`",
    ),
    Refusal.ANOTHER_MEMBER: (
        StorageForeignError,
        "{dir} belongs to another member of cluster {cluster:x}: start with the "
        "--name, --initial-cluster and --initial-cluster-token it was created with, or use another --data-dir; if its "
        "storage is on a server, use another location there too",
    ),
    Refusal.NAME_TAKEN: (
        StorageForeignError,
        "{dir} belongs to member {own.member:x} ({own_name}), but --name {name} is member {namesake:x}: give each its own "
        "--data-dir",
    ),
    Refusal.OUTDATED: (
        StorageForeignError,
        "{dir} is not the current data of member {own.member:x}. If only its file `member` was replaced, put "
        "the old one back: it holds no data. Otherwise, " + REPLACE_ADVICE,
    ),
}
