"""Does what an operator would: drops history, and makes a full store writable again.

It is idle, or in a round. A round begins when history_policy.py asks for a compaction, or when a write is held because it
does not fit (member/parts/proposals.py). It measures the store and takes the first step that applies, until none does:

    1. clear the NOSPACE alarm, if the write fits      4. defragment a full store that has dropped much
    2. wait for a compaction that is in progress       5. refuse the write
    3. compact

History is dropped *early*, before the store is full, so that writes rarely wait. A member of a cluster also compacts for
its own alarm, which blocks the writes of all members. It proposes each compaction itself, even as a follower, because only
it knows the write and the size of its own store.
"""

from __future__ import annotations

from math import ceil, inf
from typing import Final

from trimaran.api.errors import ApiError, Compacted
from trimaran.api.messages import AlarmType, CompactionRequest
from trimaran.member.base.condition import Use
from trimaran.member.base.config import AutoCompactionMode
from trimaran.member.base.steps import Resume, Steps, run
from trimaran.member.member import Member
from trimaran.member.waits import proposal
from trimaran.runtime.storage.stores import Stores, StoreWork
from trimaran.state.entry import Kind
from trimaran_server.upkeep import space_alarm
from trimaran_server.upkeep.auto_compaction import awaits_watches, compact
from trimaran_server.upkeep.history_policy import Stage, history_to_keep, history_to_keep_early, needs_warning
from trimaran_server.upkeep.history_stage import StageFile
from trimaran_server.upkeep.space_usage import (
    RETENTION_ADVICE,
    advice_when_full,
    live_bytes_min,
    revision_keeping,
    tombstone_bytes,
    usage_of,
)

#: A defragmentation rewrites the whole store, so compactions must have removed this share of its records before.
_DEFRAGMENT_SHARE: Final = 1 / 16
#: History is dropped early once it fills this share of its room. A follower begins later, so that usually only one proposes.
_EARLY_AS_LEADER: Final = 0.9
_EARLY_AS_FOLLOWER: Final = 0.95
#: From this share of the quota on, compactions hurry. It is lower, so that all members do when one drops history early.
_NEARLY_FULL: Final = 0.8
_RETRY_S: Final = 10.0
#: After a takeover, a quiet watch has to read at most this much of the history.
_POSITIONS_S: Final = 1.0
_QUOTA_ADVICE: Final = "raise quota_backend_bytes to keep the whole retention, or shorten that (docs/tuning.md)"


class SpaceKeeper:
    """Implements member.parts.proposals.SpaceMaker."""

    def __init__(self, member: Member, stores: Stores, work: StoreWork) -> None:
        self._member = member
        self._work = work
        self._file = StageFile(member, stores)
        self._is_enabled = member.config.is_embedded or member.config.compacts_when_full
        #: The callbacks that wait for the end of the round; None while idle.
        self._round: list[Resume] | None = None
        #: The last compaction whose result has been saved and measured.
        self._measured_revision = member.store.finished_compact_revision
        self._has_warned = False
        self._retry_at = member.timers.now
        #: The number of compacted records when the store last had space, or was defragmented.
        self._packed_at = 0
        #: The last compaction that was at the current revision, and the size of the tombstones that it had to keep.
        self._pinned_revision = self._pinned_bytes = 0
        #: The least that was in use since the start, or since this member last proposed a compaction.
        self._least_used_bytes = inf

    def start(self) -> None:
        member = self._member
        if self._file.stage is Stage.BOUNDED and not (self._has_own_limits and self._may_act):
            self._file.change(Stage.GROWING)  # a later run without the setting must not drop what this one keeps
        if self._is_enabled:
            member.proposals.space = self
            member.store.compacts_urgently = member.is_alone and member.config.is_embedded
            member.timers.call_after(0.0, self._tick)
            self._report_positions()

    def _report_positions(self) -> None:
        self._member.hub.report_positions()
        self._member.timers.call_after(_POSITIONS_S, self._report_positions)

    @property
    def _may_act(self) -> bool:
        member = self._member
        return self._is_enabled and self.is_responsible() and member.allows(Use.OWN_WRITE)

    def is_responsible(self) -> bool:
        return self._member.is_alone or self._member.config.compacts_when_full

    @property
    def _has_own_limits(self) -> bool:
        config = self._member.config
        return self._member.is_alone and config.is_embedded and config.compacts_when_full and not config.has_retention

    @property
    def _stage(self) -> Stage:
        return self._file.stage if self._has_own_limits else Stage.INHERITED

    @property
    def _is_compacting(self) -> bool:
        return self._measured_revision < self._member.store.compact_revision

    def _tick(self) -> None:
        if self._member.stopped is None:
            self._member.timers.call_after(0.0, self._tick)
            self.check()

    def check(self) -> None:
        member = self._member
        self._warn()
        self._observe_size()
        is_due = member.is_current if member.is_alone else self._blocks_others or self._early_revision() > 0
        is_ready = is_due and self._may_act and member.timers.now >= self._retry_at
        if is_ready and (self._is_compacting or self._revision_due() or self._is_defragmentation_due):
            self.make_space()

    def _observe_size(self) -> None:
        member = self._member
        self._least_used_bytes = min(self._least_used_bytes, member.used_bytes)
        is_over = 0 < _NEARLY_FULL * member.config.quota_bytes <= member.used_bytes
        member.store.is_nearly_full = is_over or member.proposals.held_bytes > 0

    def when_idle(self, resume: Resume) -> None:
        self._warn()
        if self._may_act and self._is_compacting:
            self.make_space()
        if self._round is None or awaits_watches(self._member):  # they cannot resume until the store is open
            resume(None)
        else:
            self._round.append(resume)

    def _warn(self) -> None:
        member = self._member
        config = member.config
        if self._has_warned or config.has_retention or not (config.is_embedded and config.compacts_when_full):
            return
        if needs_warning(self._stage, usage := usage_of(member)):
            self._has_warned = True
            reason = "old versions slow down opening, and the oldest will be dropped before they fill the quota"
            member.host.warn(
                "history_large", old_versions=usage.old_versions, reason=reason, next_step=RETENTION_ADVICE
            )

    def counted_bytes(self) -> int:
        """The used space, without tombstones that only a further write can make removable."""
        member = self._member
        return member.used_bytes - (self._pinned_bytes if self._pinned_revision == member.store.revision else 0)

    def advice(self) -> str:
        return advice_when_full(self._member)

    # A round.

    def make_space(self) -> None:
        if self._round is None:
            self._round = []
            run(self._run_round(self._round))

    def _run_round(self, waiting: list[Resume]) -> Steps:
        member = self._member
        try:
            while self._may_act and (yield from self._step()):
                pass
        except ApiError as error:
            self._retry_at = member.timers.now + _RETRY_S
            if member.stopped is None:
                member.host.warn("space_not_freed", error=error.text, retry_s=_RETRY_S)
        member.proposals.refuse_held()
        self._round = None
        member.host.wake()
        for resume in waiting:
            resume(None)

    def _step(self) -> Steps:
        """Take one step, and return whether another may apply. Raises ApiError."""
        member = self._member
        finished_revision = member.store.finished_compact_revision
        if (error := (yield self._work.measure)) is not None:
            raise ApiError(f"the store cannot be measured: {error}")
        if not self._may_act:
            return False
        self._observe_size()
        self._measured_revision = finished_revision
        if self._pinned_revision != finished_revision == member.store.revision:
            self._pinned_revision, self._pinned_bytes = finished_revision, tombstone_bytes(member)
        if self._has_space:
            self._packed_at = member.metrics.compacted_records
        if owners := self._alarms_to_clear:
            for owner in owners:
                if (error := (yield from space_alarm.clear(member, owner))) is not None:
                    raise error
        elif self._is_compacting:
            yield member.next_turn
        elif revision := self._revision_due():
            yield from self._compact(revision)
        elif self._is_defragmentation_due:
            self._packed_at = member.metrics.compacted_records
            if (error := (yield self._work.defragment_state)) is not None:
                raise ApiError(f"the store cannot be defragmented: {error}")
        else:
            return False
        return True

    @property
    def _has_space(self) -> bool:
        """Whether the held write fits; without one, whether the alarm may be cleared."""
        member = self._member
        if write_bytes := member.proposals.held_bytes:
            return not 0 < member.config.quota_bytes <= self.counted_bytes() + write_bytes
        return space_alarm.has_space(member)

    @property
    def _alarms_to_clear(self) -> list[int]:
        """The members whose alarms it clears. Another member's store may be larger, so a running one decides itself."""
        member = self._member
        if not (member.machine.alarms.no_space and space_alarm.is_automatic(member) and self._has_space):
            return []
        owners = [owner for _, owner in member.machine.alarms.active(AlarmType.NOSPACE)]
        return [each for each in owners if each == member.id or space_alarm.is_absent(member, each)]

    @property
    def _blocks_others(self) -> bool:
        """Whether this member's alarm stops the writes of a cluster. They may all arrive at other members."""
        member, alarms = self._member, self._member.machine.alarms
        if not alarms.no_space or member.is_alone or space_alarm.has_space(member):
            return False
        is_current = member.has_leader and member.machine.applied_index >= member.order.commit
        return is_current and any(owner == member.id for _, owner in alarms.active(AlarmType.NOSPACE))

    @property
    def _is_defragmentation_due(self) -> bool:
        """Whether a full store has dropped much. Removing records frees only the pages that become nearly empty."""
        member = self._member
        is_full = bool(member.machine.alarms.no_space or member.proposals.held_bytes) and not self._has_space
        dropped = member.metrics.compacted_records - self._packed_at
        return is_full and member.config.auto_defragment and dropped > _DEFRAGMENT_SHARE * len(member.store.index.live)

    @property
    def _wanted_bytes(self) -> int:
        """The space for the held write, or else for clearing the alarm; 0 if it is lacking even without any history."""
        member, quota_bytes = self._member, self._member.config.quota_bytes
        wanted_bytes = member.proposals.held_bytes
        if not wanted_bytes and self._blocks_others:
            wanted_bytes = ceil((1 - space_alarm.CLEARED_BELOW) * quota_bytes)
        is_alarm_kept = member.machine.alarms.no_space and not space_alarm.is_automatic(member)
        return 0 if is_alarm_kept or 0 < quota_bytes <= live_bytes_min(member) + wanted_bytes else wanted_bytes

    @property
    def _retained_revision(self) -> int:
        """The oldest revision that a retention by revisions keeps; 0 without one."""
        config = self._member.config
        if config.auto_compaction_mode is AutoCompactionMode.REVISION and config.auto_compaction_retention > 0:
            return self._member.store.revision - int(config.auto_compaction_retention)
        return 0

    def _revision_due(self) -> int:
        """The revision to compact at; 0 for none."""
        member, store, stage, write_bytes = self._member, self._member.store, self._stage, self._wanted_bytes
        if stage is Stage.INHERITED and not write_bytes:
            return self._early_revision()
        usage, compacted = usage_of(member), max(0, store.compact_revision)
        if usage.blocks(write_bytes) and self._retained_revision > compacted:
            return self._retained_revision  # the regular check may be five minutes away
        if not (member.config.compacts_when_full and (kept := history_to_keep(stage, usage, write_bytes))):
            return 0
        revision = revision_keeping(member, usage, kept)
        if revision <= compacted and usage.blocks(write_bytes) and store.index.older:
            revision = store.revision  # the estimate omits the tombstones at the last compaction's revision
        return revision if revision > compacted else 0

    def _early_revision(self) -> int:
        """The revision to compact at although all writes fit; 0 for none."""
        member, store = self._member, self._member.store
        if not self._may_drop_early:
            return 0
        usage = usage_of(member)
        kept = history_to_keep_early(usage, _EARLY_AS_LEADER if member.is_leader else _EARLY_AS_FOLLOWER)
        if kept is None:
            return 0
        compacted = max(0, store.compact_revision)
        revision = max(revision_keeping(member, usage, kept), self._retained_revision)
        return revision if revision > compacted else 0

    @property
    def _may_drop_early(self) -> bool:
        member, quota_bytes = self._member, self._member.config.quota_bytes
        if not (member.config.compacts_when_full and member.store.is_nearly_full and quota_bytes > 0):
            return False
        # The quota was lowered, or this is a restored store's. Only a write that can be made to fit may cost history.
        if member.used_bytes >= quota_bytes:
            return False
        # During a compaction, the store still has records that the estimate of the history has forgotten.
        if member.machine.compacting or not member.has_leader:
            return False
        # A learner takes no writes, so its quota must not cost the cluster any history.
        if all(voter.id != member.id for voter in member.machine.members.voters()):
            return False
        # Removing records may free no pages. Then only further writes may cost more history: half of what was free.
        return member.used_bytes > (self._least_used_bytes + quota_bytes) / 2

    def _compact(self, revision: int) -> Steps:
        member = self._member
        self._warn()
        self._least_used_bytes = member.used_bytes
        if member.is_alone:
            member.store.compacts_urgently = True
            member.store.unhashed_revision = revision  # there is no other member to compare the hash with
            outcome = yield from compact(member, revision)
        else:
            outcome = yield proposal(member, Kind.COMPACT, CompactionRequest(revision=revision).SerializeToString())
        if isinstance(outcome.error, Compacted):  # a client was faster
            return
        if outcome.error is not None:
            raise outcome.error
        if revision > self._retained_revision and self._stage is not Stage.BOUNDED:
            advice = _QUOTA_ADVICE if member.config.has_retention else RETENTION_ADVICE
            member.host.warn("history_dropped", before_revision=revision, next_step=advice)
            if self._stage is Stage.GROWING:
                self._file.change(Stage.BOUNDED)
