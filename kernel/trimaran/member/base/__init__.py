"""What all parts of a member share.

gate.py           stops all changes to the keys
config.py         the member's limits
timers.py         callbacks by due time
steps.py          generators for work that waits
log_clock.py      the clock of a shared log
host.py           what the member needs from the program that runs it
quota.py          limits that clients share
fair_queue.py     a queue that is fair between clients
activity.py       where the member's time goes
request_trace.py  the stages of single requests, for tracing
condition.py      whether the member serves: its states and transitions
core.py           the state that the parts share
"""
