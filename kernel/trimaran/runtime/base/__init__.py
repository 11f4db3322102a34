"""Settings, threads and time.

config.py    the replica's settings
memory.py    how much memory the process may use
jobs.py      blocking work, as the code that submits it sees it
worker.py    a thread that runs it
system.py    threads, the time of day and randomness; the simulator replaces it
signal.py    wakes one task
waiting.py   lets a task wait for a member's steps
slowness.py  warns of a slow disk, network or processor
host.py      gives a member its clock and its log
"""
