"""Whether a member of a cluster may drop history, which belongs to all members, for a write that does not fit.

A voter consents if it has `auto_compact_when_full`, or if it is embedded, and has no retention or the one that `cluster init`
writes. Other servers, and releases before 0.7, object. The file `trimaran.consent` lists the peers whose last response
was yes, because a cluster must stay writable while one is down.
Invariant: a voter that has ever started objects unless it is listed there.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.disk.fsync import replace_file
from trimaran.member.base.config import AutoCompactionMode, MemberConfig
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import UnsupportedPeerRpc
from trimaran.runtime.storage.stores import Stores

_FILE: Final = "trimaran.consent"
_USUAL_RETENTION_S: Final = 24 * 3600
_YES: Final = b"yes"


def compacts_when_full(config: MemberConfig) -> bool:
    """Whether the setting is in effect. A retention of 0 overrides it, because `cluster init` writes the setting."""
    return config.auto_compact_when_full and not config.keeps_history


def _consents(config: MemberConfig) -> bool:
    retention = (config.auto_compaction_mode, config.auto_compaction_retention)
    is_usual = not config.has_retention or retention == (AutoCompactionMode.PERIODIC, _USUAL_RETENTION_S)
    return compacts_when_full(config) or (config.is_embedded and is_usual)


class Consent:
    def __init__(self, member: Member, stores: Stores) -> None:
        self._member, self._stores = member, stores
        self._path = stores.data_dir.path / _FILE if stores.data_dir else None
        self._is_asking = member.order.consensus is not None and _consents(member.config)
        #: For each peer: since when the link has been up over which it was asked.
        self._asked: dict[int, float] = {}
        self._consenting: set[int] = set()
        try:
            if self._path and self._path.exists():
                self._consenting = {int(each, 16) for each in self._path.read_text().split()}
        except (OSError, ValueError) as error:
            self._report(error)
        if not self._is_asking:
            self._record(set())  # forget the peers' consent, which goes stale if this member does not ask
        member.peer_rpcs.serve(PeerMethod.HISTORY, lambda _, done: done(_YES if _consents(member.config) else b"no"))

    @property
    def is_given(self) -> bool:
        member = self._member
        if not self._is_asking or member.is_alone:
            return False
        others = [each for each in member.machine.members.voters() if each.id != member.id]
        return all(each.id in self._consenting or not each.published for each in others)

    def ask_new_links(self) -> None:
        """Ask each newly linked peer for its consent, because it may have restarted with other settings."""
        for peer, since in list(self._member.linked_since.items()) if self._is_asking else ():
            if self._asked.get(peer) != since:
                self._asked[peer] = since
                self._member.peer_rpcs.call(peer, PeerMethod.HISTORY, b"", partial(self._responded, peer))

    def _responded(self, peer: int, response: bytes | ApiError) -> None:
        if isinstance(response, bytes | UnsupportedPeerRpc):
            kept = {
                each for each in self._consenting if each != peer and not self._member.machine.members.is_removed(each)
            }
            self._record(kept | {peer} if response == _YES else kept)
        else:
            self._asked.pop(peer, None)

    def _record(self, consenting: set[int]) -> None:
        if consenting != self._consenting and self._path:
            content = "".join(f"{each:x}\n" for each in sorted(consenting)).encode()
            self._stores.state_worker.submit(partial(replace_file, self._path, content), self._report)
        self._consenting = consenting

    def _report(self, error: Exception | None) -> None:
        if error is not None:
            self._member.host.warn("history_consent_unusable", reason=str(error))
