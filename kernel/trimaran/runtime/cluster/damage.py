"""What a replica needs to know about damage and unfinished repairs. `Repairs` (repair_policy.py) carries them out."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from trimaran.api.messages import AlarmType
from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageForeignError
from trimaran.member.member import Member
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.storage.repair_files import unfinished_repair, unmark_repairing
from trimaran.runtime.storage.stores import LOG_ADVICE, Stores
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo

RESTORE_ADVICE: Final = (
    "keep a copy of the data directory, and restore a backup with `trimaran snapshot restore`, from a file or the URL of "
    "a continuous backup, and then `trimaran backup adopt`. Without one, run `trimaran salvage` "
    "(docs/disaster-recovery.md#salvage-a-lone-member)"
)
REPAIR_ADVICE: Final = "the member repairs itself; check its disk"
NO_REPAIR_ADVICE: Final = "pass --auto-repair to let it fetch the state from another member"


class Outvoted(Exception):
    """The majority has another state than this member."""

    is_repairable = False


def is_blamed(member: Member) -> bool:
    return (AlarmType.CORRUPT, member.id) in member.machine.alarms.active()


async def read_log(stores: Stores, read: Callable[[], LogContents]) -> LogContents:
    """Run `read` on the log's thread, and add the next step to an error about damage."""
    try:
        return await stores.log_worker.run(read)
    except StorageForeignError:
        raise
    except StorageCorruptError as error:
        raise StorageCorruptError(f"{error}. {LOG_ADVICE}") from error


async def load_log(resources: Resources) -> LogContents:
    """A wrapper may keep in the state what it needs to read the log, so damage there may be the cause of an error."""
    stores = resources.stores
    try:
        return await read_log(stores, stores.log.load)
    except StorageForeignError as error:
        is_marked = stores.data_dir is not None and not resources.config.force_new_cluster
        if damage := stores.damage or (is_marked and unfinished_repair(resources.config.data_dir)):
            raise StorageForeignError(f"{damage}; a repair needs the log, but {error}") from error
        raise


def peer_urls(config: NodeConfig, own_id: int, members: Sequence[MemberInfo] | None) -> list[str]:
    """Where a repair may find the other members. `members` is None if they are unknown."""
    known = [url for each in members or () if each.id != own_id for url in each.peer_urls]
    if members is not None and not known:
        return []
    initial = [url for name, urls in config.initial_peer_urls().items() if name != config.name for url in urls]
    return list(dict.fromkeys((*known, *initial)))


def mismatch(contents: LogContents, machine: Machine) -> str:
    return (
        f"the state store has applied entry {machine.applied_index}, but the log covers positions {contents.start_index} "
        f"to {contents.start_index + len(contents.entries)}: the two do not belong together"
    )


async def end_repair(stores: Stores) -> None:
    if stores.data_dir is not None and unfinished_repair(stores.data_dir.path) is not None:
        await stores.state_worker.run(partial(unmark_repairing, stores.data_dir.path))
