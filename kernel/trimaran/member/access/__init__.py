"""Who the caller is, and what it may do. Start with `authorize` in authorization.py.

auth_port.py      what this needs from auth plugins
port.py           threads for policy plugins
results.py        validates what policy plugins return
callers.py        identifies the caller, and announces changes of permissions
authorizers.py    the chain of authorizer plugins
lease_keys.py     asks that chain about many keys
authorization.py  one authorization, by the stored roles or by the chain
agreement.py      warns if members have different policies

Walk-through: an authorization.

A user puts a key with a lease, on a member with `--authorization policy,rbac`.

1. Identify. `CallerResolver` (`callers.py`) gets the user and the groups from the token plugin, or from the connection.
2. Describe. The RPC's row names a function in `api/needs.py`, which lists what the request needs: here the action
   `WRITE` on its key, and write access to all keys of its lease. This is the only place that knows which request needs
   what.
3. Decide. The lease's keys matter, so `authorize` (`authorization.py`) first waits until the member has every
   acknowledged write. `Chain` (`authorizers.py`) then asks the authorizers. If `rbac` is the only one, `check_needs`
   (`state/auth_checks.py`) applies etcd's rule without a chain, and with etcd's errors.
4. Propose. If only the stored roles have allowed the request, its entry names the user. Otherwise it is logged as the
   member's own, with a condition on the lease's keys (`state/lease_condition.py`). If the stored roles have allowed a
   part of it, the entry also requires the same auth revision (`MEMBER_AT` in `state/auth.py`).
5. Check again. For an entry with a user, apply repeats `check_needs` (`state/auth_checks.py`), so a change of roles is
   ordered with the write. If a condition no longer holds, the entry has no effect, and the request returns to step 3. A
   read is checked again if the roles change while it waits.
"""
