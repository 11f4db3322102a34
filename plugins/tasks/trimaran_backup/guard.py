"""Handles what an earlier automatic restore has left in a data directory, even if this start has no backup settings.

`after_swap` puts newer data in place if it was restored beside the store. `without_restore` keeps a standby's writes
blocked: if its host dies, the process that starts the next host may be a script without `backup_restore`, and the
standby's other clients must still not write.

Every start calls this module, so importing it must stay quick.
"""

from __future__ import annotations

from dataclasses import replace

from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import NodeConfig, WriteGate
from trimaran_backup.tenure import TenureState, read_tenure, write_tenure
from trimaran_support.swapping import finish_swap


def after_swap(config: NodeConfig, log: Logger) -> None:
    """Put newer data in place, if it has been restored beside the store. Raises StorageError."""
    try:
        if aside := finish_swap(config.data_dir):
            reason = f"the store in {config.data_dir} was behind its backup, and has been replaced by that"
            log.warning(
                "backup_set_aside",
                reason=reason,
                next_step=f"its data is in {aside}, with any writes that it has never archived: check that before you delete it",
            )
    except OSError as error:
        raise StorageError(f"cannot replace the store in {config.data_dir} by its restored backup: {error}") from error


def without_restore(config: NodeConfig) -> NodeConfig:
    """Keep a standby's writes blocked when a process without `backup_restore` starts its host. Raises StorageError.

    Once its clients have left, it becomes an ordinary store. It then counts as a copy by hand, which never claims.
    """
    tenure, gate = read_tenure(config.data_dir), WriteGate()
    if tenure is None or not (tenure.has_given_up or tenure.state in (TenureState.STANDBY, TenureState.DISPLACED)):
        return config
    if not config.has_earlier_clients:
        if tenure.state is not TenureState.DISPLACED:
            state = TenureState.CANDIDATE if tenure.state is TenureState.STANDBY else tenure.state
            write_tenure(
                config.data_dir,
                tenure._replace(state=state, has_given_up=False, is_yielding=False, has_heard_owner=True),
            )
        return config
    reason = "another store owns its backup, and this host has no backup_restore. Stop all processes that have it open"
    gate.pause(reason) if tenure.state is TenureState.STANDBY and not tenure.has_given_up else gate.refuse(reason)
    return replace(config, write_gate=gate)
