"""How long things last: objects, tasks, calls, and the client itself. docs/design.md walks through a close.

lifetime.py       an object works only while it is open
closed.py         rejects calls after closing, or from another loop
notifier.py       wakes all tasks that wait for a change
asyncio_tasks.py  background tasks under asyncio
system_tasks.py   background tasks under trio
tasks.py          the background tasks of an object
timeouts.py       the deadline of a call
in_progress.py    the jobs and runs that a stop waits for
holders.py        the locks in use, which a close waits for
closing.py        what a client has running, and the stages of its close
detached.py       interrupted calls, and clean-ups
"""
