"""trimaran_postgresql: a cluster's log in a PostgreSQL database, with at most a cache in the members.

log.py        the shared log (trimaran.hooks.order.SharedLog)
snapshots.py  its snapshots and trimming, paced by throttle.py
view.py       the result of a read or an append
schema.py     the tables and their migrations; format4.py has the procedures that members call
session.py    a connection that is reopened after it broke, and deadline.py, which limits each call
servers.py    finds the primary; dial.py connects to one address, and logins.py pauses after a refusal
timeline.py   recognizes a primary that has been replaced
dsn.py        validates the DSN
errors.py     classifies errors as temporary or permanent
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.order import OrderPlugin
from trimaran_postgresql.log import PostgresqlOptions, open_log

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_order() -> OrderPlugin:
    return OrderPlugin(
        name="postgresql",
        summary="stores the log in a PostgreSQL database shared by all members, which need no disks",
        open_shared_log=open_log,
        options_type=PostgresqlOptions,
    )
