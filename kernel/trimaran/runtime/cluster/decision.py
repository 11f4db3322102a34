"""How a member of a consensus starts: one pure function of its facts and settings. Every way to start is in this file.

start.py gathers the facts, calls `decide`, and carries out the step. Three steps change the facts, so it decides again:

    LOAD       read the state. It is then EMPTY, LOADED, DAMAGED or TOO_NEW
    RECHECK    verify a state that was only suspected of damage. The mark is then NONE or CONFIRMED
    REPAIR     fetch the state from another member, or wait until its own verifies. It is then UNREAD, and the mark FINISHED

The others end the start, unless they find the state DAMAGED:

    SERVE      continue with its own data, unless lone_member.py refuses
    BOOTSTRAP  found a new cluster with the members in --initial-cluster
    JOIN       take the place that `member add` has made
    ASK        --initial-cluster-state auto: ask the others whether to bootstrap or join, and discard a removed member's data

A Refusal ends it with an error, and changes nothing on disk; refusals.py has the texts. A step can also fail with its own
error, and a damaged log is refused when it is opened, before any decision.

With --force-new-cluster, a member that has started removes the others, unless new_cluster.py refuses. That flag means
"use the data that is here", so it rules out a repair, and a mark only matters if the state is empty.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from trimaran.runtime.base.config import AUTO, EXISTING, NodeConfig


class State(Enum):
    UNREAD = auto()
    DAMAGED = auto()
    TOO_NEW = auto()  # this build does not support its cluster version
    EMPTY = auto()
    LOADED = auto()


class Mark(Enum):
    """What the file `repairing` says, or this start has found since."""

    NONE = auto()
    SUSPECTED = auto()  # a repair began because a read failed, which may have been temporary
    CONFIRMED = auto()  # an operator has requested it, the member was outvoted, or the recheck has failed
    FINISHED = auto()


class File(Enum):
    """The file `member`."""

    NO_DIRECTORY = auto()
    MISSING = auto()
    PRESENT = auto()
    RESTORED = auto()  # a restore wrote it, and the member has not started since
    REMOVED = auto()  # the others have told the member that it was removed


class Log(Enum):
    """How the log relates to the state's applied index."""

    EMPTY = auto()
    CONTINUES = auto()
    BEGINS_LATER = auto()
    ENDS_EARLIER = auto()


class Listing(Enum):
    """How the state's list of members has this one."""

    LISTED = auto()
    REMOVED = auto()
    ABSENT = auto()  # or the state is of another cluster
    NAME_TAKEN = auto()  # --name is that of another member


class Incarnation(Enum):
    """The random number that identifies a data directory (storage/identity.py): the file's, compared with the state's."""

    MATCHES = auto()  # or the state has none
    LOST = auto()  # the file has none
    OTHER = auto()  # the cluster knows this member with another directory


class Facts(NamedTuple):
    """The facts that determine how a member starts.

    `has_peers`: it knows another member. `log` counts once the state is read, and the last two once it is LOADED.
    """

    state: State
    mark: Mark
    file: File
    has_peers: bool
    log: Log = Log.EMPTY
    listing: Listing = Listing.LISTED
    incarnation: Incarnation = Incarnation.MATCHES


class Step(Enum):
    LOAD = auto()
    RECHECK = auto()
    REPAIR = auto()
    SERVE = auto()
    BOOTSTRAP = auto()
    JOIN = auto()
    ASK = auto()


class Refusal(Enum):
    DAMAGED_AND_UNKNOWN = auto()
    DAMAGED_AND_ALONE = auto()
    DAMAGED_AGAIN = auto()
    REPAIRS_OFF = auto()
    TOO_NEW = auto()
    REPAIR_INTERRUPTED = auto()
    LOG_WITHOUT_STATE = auto()
    LOG_MISMATCH = auto()
    DATA_MISSING = auto()
    FILE_DELETED = auto()
    FILE_REPLACED = auto()
    REMOVED = auto()
    ANOTHER_MEMBER = auto()
    NAME_TAKEN = auto()
    OUTDATED = auto()
    NOTHING_TO_FORCE = auto()


def decide(facts: Facts, config: NodeConfig) -> Step | Refusal:
    is_forced = config.force_new_cluster
    if facts.mark is Mark.SUSPECTED and not is_forced:
        return Step.RECHECK
    if facts.state is State.DAMAGED or (facts.mark is Mark.CONFIRMED and not is_forced):
        return _repair(facts, config)
    if facts.state is State.UNREAD:
        rejoins = facts.file is File.REMOVED and config.initial_cluster_state == AUTO and not is_forced
        return Step.ASK if rejoins else Step.LOAD
    if facts.state is State.TOO_NEW:
        return Refusal.TOO_NEW
    return _without_data(facts, config) if facts.state is State.EMPTY else _with_data(facts, config)


def _repair(facts: Facts, config: NodeConfig) -> Step | Refusal:
    if facts.mark is Mark.FINISHED:
        return Refusal.DAMAGED_AGAIN
    if facts.file in (File.NO_DIRECTORY, File.MISSING):
        return Refusal.DAMAGED_AND_UNKNOWN
    if config.force_new_cluster or not facts.has_peers:
        return Refusal.DAMAGED_AND_ALONE
    return Step.REPAIR if config.auto_repair else Refusal.REPAIRS_OFF


def _without_data(facts: Facts, config: NodeConfig) -> Step | Refusal:
    """Decide how a member without a state starts. A joining one may already have voted, but cannot have entries."""
    asks = config.initial_cluster_state == AUTO
    if facts.mark is not Mark.NONE:
        return Refusal.REPAIR_INTERRUPTED
    if facts.log is not Log.EMPTY and not (asks and facts.file is File.REMOVED):
        return Refusal.LOG_WITHOUT_STATE
    if config.force_new_cluster and (config.initial_cluster_state == EXISTING or len(config.initial_peer_urls()) > 1):
        return Refusal.NOTHING_TO_FORCE
    if asks:
        return Step.ASK
    if config.initial_cluster_state == EXISTING:
        return Step.JOIN
    return Step.BOOTSTRAP if facts.file in (File.NO_DIRECTORY, File.MISSING) else Refusal.DATA_MISSING


def _with_data(facts: Facts, config: NodeConfig) -> Step | Refusal:
    has_file = facts.file not in (File.NO_DIRECTORY, File.MISSING)
    if facts.file is File.MISSING and facts.incarnation is Incarnation.LOST:
        return Refusal.FILE_DELETED
    if facts.listing is Listing.REMOVED:
        rejoins = has_file and config.initial_cluster_state == AUTO and not config.force_new_cluster
        return Step.ASK if rejoins else Refusal.REMOVED
    if facts.listing is Listing.ABSENT:
        return Refusal.FILE_REPLACED if facts.file is File.RESTORED else Refusal.ANOTHER_MEMBER
    if facts.listing is Listing.NAME_TAKEN:
        return Refusal.NAME_TAKEN
    if facts.log is Log.BEGINS_LATER:  # the state is older than the log
        return _repair(facts, config)
    if facts.log is Log.ENDS_EARLIER:
        return Refusal.LOG_MISMATCH
    if facts.file is File.RESTORED and facts.incarnation is Incarnation.LOST:
        return Refusal.FILE_REPLACED
    if facts.incarnation is Incarnation.OTHER and not config.force_new_cluster:
        return Refusal.OUTDATED
    return Step.SERVE
