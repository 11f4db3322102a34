"""Runs a client in a thread of its own, for the blocking client and for a node under asyncio.

monkeypatching.py  refuses to run under gevent or eventlet
mailbox.py         items for another thread
crossing.py        calls and their outcomes, without locks
uwsgi_forks.py     makes the forks of uWSGI safe for threads
runner.py          the thread, and the calls that run in it
portal.py          the program's handle for that thread
"""
