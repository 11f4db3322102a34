"""Sessions, and what they hold: locks, permits and leaderships.

A *session* is a lease that the client keeps renewing. A *claim* is a key on that lease, which takes a place in a queue:
whoever has the oldest key under a lock's name holds the lock.

states.py         the states of a claim
permits.py        the keys of a semaphore
cancelling.py     cancels a block of an asyncio task once
loss.py           reports a loss, and cancels the blocks that depend on it
deadline.py       the `timeout_s` of a wait for other clients
waiting.py        waits until keys are deleted or put
leftovers.py      deletes the keys that late requests create
spare_leases.py   passes a lease from one lock or job to the next
inner_session.py  a renewed lease, with its claims
session.py        what programs see of it
inner_claim.py    a key whose create revision is a place in a queue
claim.py          what programs see of it
claim_request.py  creates a claim's key
block.py          a claim on a lease of its own, for one block
mutex.py          a session's locks and permits
open_blocks.py    the open blocks of a reusable lock
lock.py           `client.lock` and `client.semaphore`
election.py       leaderships

Walk-through: a lock.

A thread runs `with store.lock("jobs"):` on a blocking client. The server knows nothing about this lock, because the
client builds it from keys. A blocking client runs the async client in a background thread, called *the client's thread*
below.

1. Enter. `store.lock` returns a `BlockingLock` (`trimaran_client/blocking/lock.py`), which wraps the async `Lock`
   (`lock.py`). For each `with` statement, `BlockingLock._new_block` makes a new `LockBlock`, so threads that share the
   object compete as separate processes would. `EnteredBlock.enter` (`trimaran_client/blocking/blocks.py`) passes the
   block to the client's thread, and waits. An async program begins at `Lock.__aenter__` instead.
2. Get a lease. `LockBlock._acquire` (`lock.py`) calls `ClaimBlock.open_session` (`block.py`). If a lock that was
   just released has left its lease for reuse, a *spare lease*, `ClaimBlock.borrow_lease` takes it. Otherwise
   `HeldLease._obtain` (`trimaran_client/leases/leasing.py`) asks the server for a new one.
3. Queue. `InnerMutex.acquire` (`mutex.py`) calls `create` (`claim_request.py`) with the transaction from
   `ClaimRequest.transaction`, which creates the claim's key and reads the oldest key. If they are the same,
   `ClaimRequest.apply` marks the claim as held.
4. Wait. Otherwise `until_first` (`waiting.py`) finds the key just before its own, and `until_deleted` watches that one
   key, so a release wakes only one waiter. When no older key is left, `InnerClaim.wait_turn` (`inner_claim.py`) confirms that its
   own key still exists, and marks the claim as held. The body of the `with` statement now runs.
5. Renew. From step 2 on, `Renewals._run` (`trimaran_client/leases/renewals.py`) renews the lease after each third of its TTL.
   `Expiry` (`trimaran_client/leases/lease_expiry.py`) tracks until when the holder may rely on the lease, counted from when
   the last acknowledged renewal was sent.
6. Release. `OpenBlocks.pop` (`open_blocks.py`) finds the block that belongs to this `with` statement, and
   `LockBlock.__aexit__` (`lock.py`) ends it. `InnerClaim.leave` (`inner_claim.py`) deletes the key, even if the body has raised
   or was cancelled. `InnerSession.close` (`inner_session.py`) then revokes the lease, unless `ReusableLease.pass_on`
   (`spare_leases.py`) keeps it for the next lock. When the lease will be kept and the body has not raised, the shorter
   `InnerClaim.leave_directly` deletes the key.

There is a shortcut for a free lock on a local store. If a spare lease exists, `EnteredClaim.enter`
(`trimaran_client/blocking/direct_locks.py`) sends the transaction of step 3 from the calling thread, with
`LockBlock.enter_directly` (`lock.py`), and `EnteredClaim._leave` releases the lock in the same way. The client's thread
takes over if the claim must wait, fails, or lasts longer than 10 ms.

- If a thread enters a lock that it already holds: `OpenBlocks.check_not_nested` (`open_blocks.py`) raises
  `RuntimeError` instead of waiting forever.
- If a waiter reaches its `timeout_s`: `waiting_until` (`deadline.py`) ends the wait, and `waiting_for` raises a
  `TimeoutError` with the holder's lease and label.
- If a waiter that has timed out or was cancelled must leave the queue: `InnerClaim.wait_or_leave` (`inner_claim.py`) deletes its
  key with `InnerClaim.abandon`.
- If the request that creates the key gets no response: `_send` (`claim_request.py`) repeats it. If acquiring fails,
  `LockBlock._acquire` (`lock.py`) revokes the lease, so a late request cannot leave a key. For a session that stays
  open, `Leftovers._keep_clear` (`leftovers.py`) deletes such a key instead.
- If no renewal succeeds within the TTL, or the lease is revoked: `Renewals._run` (`trimaran_client/leases/renewals.py`) finds
  that the time has passed, or `Renewals.acknowledge` that the lease is gone. `InnerSession._notice` (`inner_session.py`) then
  marks the session and all its claims as lost.
- If someone deletes the holder's key, or the store is restored: `InnerClaim._watch` (`inner_claim.py`) watches the claim's own
  key, and marks the claim as lost.
- If the program checks a lost lock: `Loss.check` (`loss.py`) raises `LockLost` (`mutex.py`).
- If the lock is lost inside `with lock.cancel_on_loss():`: `Loss.report` (`loss.py`) cancels the block, and
  `Loss.cancelling` raises the error. Under asyncio, `cancellable_once` (`cancelling.py`) delivers the cancellation.
- If the block ends, and the program has never noticed the loss: `InnerClaim.end_block` (`inner_claim.py`) raises it.
- If the client closes while the block runs: `Holders.drain` (`trimaran_client/life/holders.py`) waits for it, and then
  leaves the lock to expire.
- If a write must succeed only while the lock is held: `InnerClaim.held` (`inner_claim.py`) is the comparison for its transaction.
- If Ctrl-C interrupts the thread: `EnteredBlock.abandon` (`trimaran_client/blocking/blocks.py`) has the client's thread
  exit the block.
- If a spare lease is not used again: `LeaseKeeper._retire_due` (`spare_leases.py`) has it revoked.
- If the holder's process dies: on the leader, `LeaseExpiry._expire` (`member/parts/lease_expiry.py`) proposes to revoke
  the lease after its TTL, which deletes the key. In a shared store, the host notices the death, and revokes the lease
  without waiting: see `_sweep` (`trimaran_host/sharing.py`).
"""
