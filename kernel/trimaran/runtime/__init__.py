"""The node: connects a member to its stores, its peers, its frontends and the clock. The only kernel code that awaits.

In this map and in those of the sub-packages, a row imports only the rows above it.

base/         settings, threads and time
storage/      the disk
links/        connections to the other members
cluster/      starting, joining and catching up
interface.py  the part of a node that programs may rely on
hosting/      opens and calls plugins
parts.py      the code outside the kernel that a node needs
failure.py    the failures that end a node
turn.py       one pass of the loop
node.py       assembles all of these, and runs the loop
opening.py    the public way to run one
"""
