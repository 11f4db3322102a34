"""The replica: connects a member to its stores, its peers and the clock. The only kernel code that awaits.

In this map and in those of the sub-packages, a row imports only the rows above it.

base/         settings, threads and time
storage/      the disk
links/        connections to the other members
failure.py    the failures that end a replica
cluster/      starting, joining, catching up and repairs
interface.py  the part of a node that programs may rely on
access/       opens and calls the auth and authorizer plugins
turn.py       one pass of the loop
replica.py    assembles all of these, and runs the loop
"""
