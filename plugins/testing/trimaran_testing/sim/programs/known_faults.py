"""The known faults that programs find. See ../known_faults.py."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

FOUND_BY_PROGRAMS: Final[Mapping[str, str]] = {
    "failed-lock-call-deletes-key": "a failed Lock or Campaign call deletes the key of its successful retry",
    "cancelled-lock-call-leaves-key": "a Lock or Campaign call that ends while its key is being written leaves the key",
    "observe-skips-values": "the Election service's Observe omits values that were current only briefly",
    "late-request-revives-lock": "a request that is applied after its retry creates the key of a released lock again",
    "late-request-leaves-key": "a request that is applied after its recipe has failed leaves a key",
    "slow-responses-lose-lease": "the client abandons renewals whose responses take more than a sixth of the TTL",
    "embedded-cache-stays-stale": "a repair ends an embedded client's caches, resolvers and live values for good",
    "dequeue-outlasts-timeout": "dequeue waits for a response up to 10 s beyond its timeout",
    "lookup-outlasts-timeout": "a wait that has used up its time takes another 0.5 s to look up the holder",
    "embedded-revoke-outlasts-its-limit": "an embedded client does not give up revoking a lease after 5 s",
}
