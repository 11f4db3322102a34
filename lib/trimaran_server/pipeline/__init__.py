"""The path of every request, from its bytes to its handler and its observers. Start with stages.py.

report.py         a finished call, for the slow-request log and `top`
own_lease.py      the lease of a put with a TTL, and how plugins see it
observer_port.py  what a call needs from the observers
call.py           a call as its service sees it, and the event at its end
long_calls.py     calls that stay open, and the waits of their steps
admission.py      runs the admission checks
stages.py         the sequence of stages, for all kinds of request
single.py         a call with one request
streams.py        each message of a stream, such as a lease renewal
watch_guard.py    authorizes open watches again when permissions change
watches.py        each new watch
pipeline.py       the entry of each RPC
direct_reads.py   reads by other threads, when no stage would affect them
observers.py      the observers' queues and threads
policy.py         opens and closes a node's admission checks and observers
"""
