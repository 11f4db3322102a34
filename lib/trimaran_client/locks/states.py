"""The states of a claim (inner_claim.py): a lock, a permit, a leadership, a job or a periodic run. Pure.

A lock goes through CREATING, WAITING, HELD, RELEASING and RELEASED. The other states are for acknowledging a job.

A claim changes its state before it sends a request, so the state says what an interruption may have left behind: in RELEASING,
for example, the key may or may not exist. Being lost is not a state (loss.py): it can happen in any of them, it outlasts the
release, and another thread reports it.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class State(Enum):
    CREATING = auto()  #: Its key may exist, now or later.
    WAITING = auto()  #: Its key exists, but it is not its turn yet.
    HELD = auto()
    ACKNOWLEDGING = auto()
    ACK_FAILED = auto()  #: The end of the block must not acknowledge the job without that call's operations.
    DONE = auto()  #: The job is deleted, but its claim may still exist.
    RELEASING = auto()  #: Its key may be gone, so `check` fails.
    RELEASED = auto()


LEAVING: Final = (State.RELEASING, State.RELEASED)
TRANSITIONS: Final[dict[State, tuple[State, ...]]] = {
    State.CREATING: (State.WAITING, State.RELEASED),
    State.WAITING: (State.HELD, *LEAVING),
    State.HELD: (State.ACKNOWLEDGING, *LEAVING),
    State.ACKNOWLEDGING: (State.DONE, State.ACK_FAILED, State.HELD, *LEAVING),
    State.ACK_FAILED: (State.ACKNOWLEDGING, *LEAVING),
    State.DONE: LEAVING,
    State.RELEASING: (State.RELEASED,),
    State.RELEASED: (),
}


def moved(state: State, target: State) -> State:
    """Return the next state. A step that another has overtaken, such as a response after the release, changes nothing."""
    return target if target in TRANSITIONS[state] else state
