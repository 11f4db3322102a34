"""The ID of the lease that belongs to one key with a TTL. It ends with a hash of its other bits.

So every client and member recognises such a lease, in any release, and none takes a program's own lease for one.
"""

from hashlib import sha256
from typing import Final

#: A positive lease ID has 63 bits.
RANDOM_BITS: Final = 31
_HASH_BITS: Final = 32


def ttl_lease_id(number: int) -> int:
    """The ID for a random number of RANDOM_BITS."""
    return number << _HASH_BITS | int.from_bytes(sha256(b"ttl %d" % number).digest()[: _HASH_BITS // 8])


def is_ttl_lease(lease_id: int) -> bool:
    return lease_id == ttl_lease_id(lease_id >> _HASH_BITS)
