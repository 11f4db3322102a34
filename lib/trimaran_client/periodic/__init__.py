"""Jobs that run once in each period, on one of the workers that have started them.

record.py    what the store keeps about a job
schedule.py  when the next run is due
run.py       the argument of the program's function
worker.py    one process's part: waits, takes the lock, and runs
job.py       `client.periodic`
"""
