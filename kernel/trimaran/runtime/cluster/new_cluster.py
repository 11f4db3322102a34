"""`--force-new-cluster`: one member continues alone after most others are permanently lost.

All entries of the log stay. Entries that remove the other members are added after them, and everything is marked as
committed. So a normal replay of the log results in a cluster of one, also after a crash in the middle. etcd drops
entries that are not known to be committed. But a follower learns of a commit later than a client may, and an
unacknowledged request may have been applied anyway.
Source: etcd server/etcdserver/raft.go restartAsStandaloneNode (behaviour).
"""

from __future__ import annotations

from trimaran.hooks.storage import LogContents, LogStore
from trimaran.order import ConfChange, ConfChangeKind, Entry, EntryKind
from trimaran.state.machine import Machine
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo, decode_change


def alone(log: LogStore, contents: LogContents, machine: Machine, own: int) -> LogContents:
    """Append the removals to the log, durably. Blocks. Returns the log's new contents."""
    kept = contents.entries
    last = contents.start_index + len(kept)
    others, learner = _members_at(machine, kept, own)
    changes = [(ConfChangeKind.REMOVE, MemberChange(ChangeKind.REMOVE, 0, member)) for member in others]
    if learner is not None:
        changes.insert(0, (ConfChangeKind.ADD_VOTER, MemberChange(ChangeKind.PROMOTE, 0, learner)))
    term = kept[-1].term if kept else contents.start_term
    added = [
        Entry(term, last + at, EntryKind.CONFIG, ConfChange(((kind, change.member.id),), change.encode()).encode())
        for at, (kind, change) in enumerate(changes, 1)
    ]
    hard_state = contents.hard_state._replace(commit=last + len(added))
    if hard_state == contents.hard_state:
        return contents
    log.append(added, hard_state)
    return contents._replace(hard_state=hard_state, entries=[*kept, *added])


def _members_at(machine: Machine, entries: list[Entry], own: int) -> tuple[list[MemberInfo], MemberInfo | None]:
    """The other members after `entries`, by id; and this member, if it is a learner then."""
    members = {member.id: member for member in machine.members.all()}
    for entry in entries:
        if entry.index <= machine.applied_index or entry.kind is not EntryKind.CONFIG:
            continue
        context = ConfChange.decode(entry.data).context
        if not context:
            continue
        change = decode_change(context)
        if change.kind is ChangeKind.REMOVE:
            members.pop(change.member.id, None)
        else:
            learner = change.kind is ChangeKind.ADD_LEARNER
            members[change.member.id] = change.member._replace(is_learner=learner)
    own_info = members.pop(own, None)
    return [members[id] for id in sorted(members)], own_info if own_info is not None and own_info.is_learner else None
