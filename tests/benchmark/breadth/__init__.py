"""`python -m tests.benchmark.breadth`: every feature through each of its interfaces, beside etcd. Needs Linux.

sides.py       a server with its data and its tools, and the clocks
requests.py    rows for gRPC and JSON
commands.py    rows for the command line, starts and joins
clients.py     rows for the Python clients
__main__.py    runs them, and prints the table
"""
