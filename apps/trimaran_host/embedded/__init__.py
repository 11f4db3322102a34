"""A node in the program's own process, with a client of it.

trio_node.py  `open_node`, for trio
threaded.py   opens a node on a thread of its own
aio_tasks.py  an asyncio program's functions as tasks of its node
aio.py        `open_node_asyncio`
blocking.py   `open_node_blocking`
restoring.py  creates a data directory from a snapshot
"""

from trimaran_client.threads import monkeypatching as monkeypatching  # before any module here imports trio
