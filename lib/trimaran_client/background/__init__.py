"""What periodic jobs and consumers share: they call a program's function in the background.

databases.py    gives each call working database connections
pools.py        recognizes the child of a process pool
calling.py      calls the program's function
worker.py       the task that waits for work, runs it, and survives its errors
terminating.py  catches SIGTERM during a wait
handle.py       the program's handle
"""
