"""The part of a node that is promised to the programs that run one. trimaran.node exports it.

Imports little, so that a command can read its flags before the runtime is loaded.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from trimaran.api.learner_policy import LearnerMode
from trimaran.hooks.frontend import Frontend, Served
from trimaran.order import Role
from trimaran.runtime.base.config import NodeConfig


class NodeStatus(NamedTuple):
    """A member's own view at one moment, which may be behind the cluster's."""

    member_id: int
    cluster_id: int
    #: 0 if no leader is known.
    leader_id: int
    role: Role
    is_learner: bool
    learner_mode: LearnerMode | None
    term: int
    commit_index: int
    applied_index: int
    revision: int
    keys: int
    #: Where it listens for other members, with the actual ports.
    peer_urls: Sequence[str]
    #: The storage plugins of its data directory, as text. None if the data is in a shared log.
    storage: str | None


class Timer(Protocol):
    def cancel(self) -> None:
        """Does nothing if the callback has already run."""
        ...


class Timers(Protocol):
    """The member's clock, in seconds. It advances once per heartbeat interval."""

    now: float

    def call_after(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        """The callback runs at the first heartbeat after the delay, and must not block or raise."""
        ...


class Node(Served, Protocol):
    """A running node: what it offers to a frontend (`trimaran.hooks.frontend.Served`), and the following.

    Use it only on the trio thread that opened it. Attributes that are not listed here are internal.
    """

    config: NodeConfig
    frontends: list[Frontend]

    @property
    def client_urls(self) -> Sequence[str]:
        """The URLs of the frontend that serves `listen_client_urls`, with the actual ports."""
        ...

    @property
    def timers(self) -> Timers: ...

    def status(self) -> NodeStatus:
        """Does not wait or contact other members."""
        ...

    def direct_reader(self) -> Callable[[bytes], bytes | None]:
        """A function with which any thread reads a key as the embedding program, linearizably and without waiting.

        It returns the encoded KeyValue, which is empty for a missing key; or None if an ordinary call is needed.
        """
        ...

    def arrive(self, work: Callable[[], None]) -> None:
        """Like `with_turn`, for a callback outside any trio task. If `work` raises, the node ends with that error."""
        ...
