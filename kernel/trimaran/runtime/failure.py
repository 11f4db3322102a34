"""The failures that end a replica: each is logged with its next step, and the first is raised by the replica's loop."""

from __future__ import annotations

from trimaran.disk.datadir import DataDir
from trimaran.failures import StartupError
from trimaran.member.member import Member
from trimaran.runtime.base.config import AUTO, NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.links.greeting import BY_FORCE
from trimaran.runtime.storage.identity import REPLACE_ADVICE, Identity, mark_removed, new_incarnation, write_identity

_FILES_ADVICE = "if the files were moved, move them back; otherwise see docs/disaster-recovery.md"
_REJOINS = "at its next start it discards its data and joins as a new member, unless it was banned"
_KEEPS_DATA = "at its next start it moves its data aside, and joins as a new member"
#: For members whose histories differ. The majority is not always right: one member may have the only copy of a write.
SPLIT_ADVICE = (
    "do not delete any data directory, because it may hold the only copy of acknowledged writes. Copy them, compare the "
    "members, and see docs/disaster-recovery.md"
)


class NodeError(StartupError):
    """The node had to stop. The text names the failed store and the error."""


class NodeRemovedError(NodeError):
    """The member has been removed from its cluster; its id can never be used again."""

    #: Whether --force-new-cluster has removed it, and its next start joins the new cluster.
    should_restart = False


class Failures:
    """The base class of Replica. Its stores, turns and links call these methods."""

    def __init__(self, config: NodeConfig, member: Member, host: TrioHost, data_dir: DataDir | None) -> None:
        self.config = config
        self.member = member
        self.log = host.log
        self._signal = host.signal
        self.data_dir = data_dir
        self._failure: NodeError | None = None
        self._removal_logged = self._should_restart = False
        self._rejoins = config.initial_cluster_state == AUTO

    @property
    def failed(self) -> bool:
        return self._failure is not None

    def store_failed(self, which: str, error: Exception) -> None:
        """Stop the member after a store's error: a failed write must never be retried."""
        if self._fail(NodeError(f"the {which} store failed, so this member stops: {error}"), error):
            self.log.error(
                "store_failed", store=which, error=str(error), next_step="fix the cause, then restart the member"
            )

    def damaged(self, error: Exception, advice: str) -> None:
        """Stop the member, because its state is damaged and will not be repaired."""
        if self._fail(NodeError(f"the state store failed, so this member stops: {error}; {advice}"), error):
            self.log.error("state_damaged", reason=str(error), next_step=advice)

    def repair_failed(self, error: StartupError) -> None:
        failure = (
            error if isinstance(error, NodeError) else NodeError(f"the repair failed, so this member stops: {error}")
        )
        if self._fail(failure, error.__cause__ if failure is error else error):
            self.log.error("repair_failed", error=str(error))

    def _files_lost(self, reason: str) -> None:
        if self._fail(NodeError(f"{reason}, so this member stops: {_FILES_ADVICE}")):
            self.log.error("data_dir_lost", reason=reason, next_step=_FILES_ADVICE)

    def _fail(self, failure: NodeError, cause: BaseException | None = None) -> bool:
        """The first failure ends the replica. Returns whether this is the first."""
        if self._failure is not None:
            return False
        failure.__cause__ = cause
        self._failure = failure
        self._signal.set()  # the loop raises it: this may run outside of any task, where an exception would be lost
        return True

    def not_understood(self, reason: str) -> None:
        """Stop the member, because the log has, or will have, entries that this build does not know.

        Continuing without them would corrupt the state.
        """
        if self._fail(NodeError(f"this member stops: {reason}")):
            self.log.error("not_understood", reason=reason, next_step="start the newer build again")

    def data_lost(self, reason: str) -> None:
        """Stop immediately: a vote of this member could elect a leader that lacks acknowledged writes."""
        if self._fail(
            NodeError(
                f"{self.config.name} does not have the data that the cluster expects ({reason}): {REPLACE_ADVICE}"
            )
        ):
            self.log.error("data_lost", reason=reason, next_step=REPLACE_ADVICE)

    def log_lost(self, reason: str) -> None:
        """Stop, and change the incarnation so that restarts are refused too: outdated data still has a valid one."""
        member, data_dir, failed = self.member, self.data_dir, self.failed
        self.data_lost(reason)
        if data_dir is None or failed:
            return
        try:
            write_identity(data_dir.path, Identity(member.id, member.cluster_id), new_incarnation(member.random))
        except OSError as error:
            self.log.error("data_dir_not_marked", error=str(error), next_step="do not start this member again")

    def diverged(self, reason: str) -> None:
        if self._fail(NodeError(f"member {self.member.id:x} and its leader have diverged ({reason}): {SPLIT_ADVICE}")):
            self.log.error("diverged", reason=reason, next_step=SPLIT_ADVICE)

    def order_failed(self, error: Exception) -> None:
        if self._fail(NodeError(f"the replication backend failed, so this member stops: {error}"), error):
            self.log.error("order_failed", error=repr(error))

    def removed(self, why: str) -> None:
        """Stop after one election timeout, so that requests in progress can complete first."""
        if self._removal_logged:
            return
        self._removal_logged = True
        self.member.mark_removed()
        by_force = why.endswith(BY_FORCE)
        self._rejoining = _KEEPS_DATA if by_force else _REJOINS
        next_step = "move the data directory aside; to rejoin, add the member again (`member add`)"
        self.log.warning("removed", reason=why, next_step=self._rejoining if self._rejoins else next_step)
        if self._rejoins and self.data_dir is not None:
            try:
                mark_removed(self.config.data_dir, by_force=by_force)
                self._should_restart = by_force
            except OSError as error:
                self.log.error("data_dir_not_marked", error=str(error), next_step="empty the data directory")
        self.member.timers.call_after(self.config.election_timeout_s, self._stop_removed)

    def _stop_removed(self) -> None:
        by_hand = (
            f"move its data directory {self.config.data_dir} aside; to rejoin, it must be added again with `member add`"
        )
        stops = f"member {self.member.id:x} has been permanently removed from the cluster, so it stops"
        error = NodeRemovedError(f"{stops}: {self._rejoining if self._rejoins else by_hand}")
        error.should_restart = self._should_restart
        self._fail(error)
