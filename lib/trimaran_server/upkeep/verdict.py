"""What the fingerprints of a cluster's members show: who agrees, who is outvoted, and who could not be compared."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Mapping
from struct import Struct
from typing import Final, NamedTuple

_FINGERPRINT: Final = Struct(">Qq?qI")


class Fingerprint(NamedTuple):
    """A member's state at one point. `digest` covers everything but the keys (state/mark.py).

    `keys` is the `scope` and the hash of the history; None if a compaction has passed the point.
    """

    digest: int
    keys: tuple[int, int] | None
    revision: int = 0

    def encode(self) -> bytes:
        return _FINGERPRINT.pack(self.digest, self.revision, self.keys is not None, *(self.keys or (0, 0)))


def scope(compact_revision: int) -> int:
    """Says which records a hash covers. Members of every release must encode that alike, or they compare nothing."""
    return -3 - compact_revision


def decode_fingerprint(data: bytes) -> Fingerprint:
    digest, revision, has_keys, compact_revision, value = _FINGERPRINT.unpack(data)
    return Fingerprint(digest, (compact_revision, value) if has_keys else None, revision)


class Comparison(NamedTuple):
    """Result of a round. `corrupt` differ from the majority. `silent` have not responded, or could not be compared.

    `is_split`: the members differ, and no state has a majority, so none is known to be wrong.
    `ahead` are those of `corrupt` with a higher revision than the majority. They may have the only copy of some writes.
    """

    revision: int
    corrupt: tuple[int, ...]
    silent: tuple[int, ...]
    is_split: bool = False
    ahead: tuple[int, ...] = ()

    @property
    def all_agree(self) -> bool:
        return not (self.corrupt or self.silent or self.is_split)


def conclude(
    revision: int, fingerprints: Mapping[int, Fingerprint], members: Collection[int], voters: Collection[int]
) -> Comparison:
    """Find the outvoted members. A majority is at least two members, and over half of all voters, responding or not."""
    values = _comparable(fingerprints)
    silent = tuple(sorted(member for member in members if member not in values))
    groups = [[member for member in values if values[member] == value] for value in dict.fromkeys(values.values())]
    if len(groups) <= 1:
        return Comparison(revision, (), silent)
    for group in groups:
        if len(group) > 1 and 2 * sum(member in voters for member in group) > len(voters):
            corrupt = tuple(sorted(member for member in values if member not in group))
            ahead = tuple(each for each in corrupt if fingerprints[each].revision > fingerprints[group[0]].revision)
            return Comparison(revision, corrupt, silent, ahead=ahead)
    return Comparison(revision, (), silent, is_split=True)


def _comparable(fingerprints: Mapping[int, Fingerprint]) -> Mapping[int, Hashable]:
    """The value to compare for each member: its digest, which is always comparable, and its keys' hash if needed."""
    digests = dict.fromkeys(each.digest for each in fingerprints.values())
    values: dict[int, Hashable] = {}
    for digest in digests:
        group = {member: each for member, each in fingerprints.items() if each.digest == digest}
        hashes = _comparable_keys(group)
        if len(digests) == 1 or len(set(hashes.values())) > 1:
            values.update({member: (digest, keys) for member, keys in hashes.items()})
        else:  # a compaction during the round must not delay the verdict on a digest
            values.update(dict.fromkeys(group, digest))
    return values


def _comparable_keys(fingerprints: Mapping[int, Fingerprint]) -> Mapping[int, Hashable]:
    """The key hashes with the most common scope. Hashes with different scopes cannot be compared."""
    hashes = {member: each.keys for member, each in sorted(fingerprints.items()) if each.keys is not None}
    common = [revision for revision, _ in Counter(keys[0] for keys in hashes.values()).most_common(1)]
    return {member: keys for member, keys in hashes.items() if keys[0] in common}
