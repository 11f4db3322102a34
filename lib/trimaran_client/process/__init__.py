"""What the client needs from its process: clocks, sockets, forks, file locks and logging.

without_loop.py        runs a coroutine on the calling thread
system.py              clocks, randomness and sockets
file_locks.py          locks that show which processes are alive
forking.py             which process owns an object
caught.py              carries an exception to another thread
shared_loop.py         the event loop of the async jobs of blocking stores
django_connections.py  Django's database connections
django_transactions.py  their transactions
log_relay.py           the loggers, whose handlers stay out of the client's thread
"""
