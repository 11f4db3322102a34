"""The types of arguments and results, and their encoding. Nothing here does I/O.

values.py              the results of calls
requests.py            operations and comparisons, and text keys as bytes
values_auth.py         permissions, and the auth status
values_cluster.py      members
values_maintenance.py  alarms, statuses and hashes
wire.py                between those and the API's messages
key_forms.py           how the keys of jobs and permits look
named.py               a `repr` with the object's name
kinds.py               detects the wrong kind of client or function
durations.py           seconds or a timedelta
wall_clock.py          how far recipes trust the time of day
batching.py            divides operations into transactions
"""
