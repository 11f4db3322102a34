"""Sessions, and what they hold: locks, permits and leaderships.

A *session* is a lease that the client keeps renewing. A *claim* is a key on that lease, which takes a place in a queue:
whoever has the oldest key under a lock's name holds the lock. docs/design.md walks through one from start to end.

states.py         the states of a claim
cancelling.py     cancels a block of an asyncio task once
loss.py           reports a loss, and cancels the blocks that depend on it
deadline.py       the `timeout_s` of a wait for other clients
waiting.py        waits until keys are deleted or put
leftovers.py      deletes the keys that late requests create
spare_leases.py   passes a lease from one lock or job to the next
session.py        a renewed lease, with its claims
claim.py          a key whose create revision is a place in a queue
claim_request.py  creates a claim's key
block.py          a claim on a lease of its own, for one block
mutex.py          a session's locks
open_blocks.py    the open blocks of a reusable lock
lock.py           `client.lock`
semaphore.py      permits
election.py       leaderships
"""
