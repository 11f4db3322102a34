"""An embedded node, and its client. Only this part of the client imports the kernel.

task_calls.py  one call to the member, without frames
calls.py       all running calls
responses.py   the responses of a streaming call
watch.py       a watch
hold.py        carries the renewals of leases
deadlines.py   ends calls at their deadline
tracing.py     a call's stages inside the node
backend.py     the backend, which calls the node directly
posted.py      calls from other threads
discovery.py   finds the members of a new cluster
running.py     runs a node from its settings, without a client
opening.py     `open_node`, for trio
threaded.py    opens a node on a thread of its own
aio_tasks.py   an asyncio program's functions as tasks of its node
aio.py         `open_node_asyncio`
blocking.py    `open_node_blocking`
restoring.py   creates a data directory from a snapshot
legacy.py      internal classes of an earlier release
"""

from trimaran_client.threads import monkeypatching as monkeypatching  # before any module here imports trio
