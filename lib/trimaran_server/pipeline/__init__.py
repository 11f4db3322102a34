"""The path of every request, from its bytes to its handler and its observers. Start with stages.py.

version.py      the API level that the served RPCs amount to
report.py       a finished call, for the slow-request log and `top`
own_lease.py    the lease of a put with a TTL, and how plugins see it
call.py         a call as its service sees it, and the event at its end
admission.py    runs the admission checks
stages.py       the sequence of stages, for all kinds of request
single.py       a call with one request
streams.py      each message of a stream, such as a lease renewal
watch_guard.py  authorizes open watches again when permissions change
watches.py      each new watch
pipeline.py     the entry of each RPC
direct_reads.py  reads by other threads, when no stage would affect them
"""
