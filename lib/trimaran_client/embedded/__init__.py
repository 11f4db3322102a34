"""The backend for a node in the same process, which trimaran_host starts. Only this part of the client imports the kernel.

task_calls.py  one call to the member, without frames
calls.py       all running calls
responses.py   the responses of a streaming call
watch.py       a watch
hold.py        carries the renewals of leases
deadlines.py   ends calls at their deadline
tracing.py     a call's stages inside the node
encoding.py    encodes the calls of the next two
backend.py     the backend, which calls the node directly
posted.py      calls from other threads
"""

from trimaran_client.threads import monkeypatching as monkeypatching  # before any module here imports trio
