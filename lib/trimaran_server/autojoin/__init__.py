"""`--initial-cluster-state auto` and `--remove-dead-members-after`: automatic bootstrap, join and rejoin.

protocol.py   the requests of a member without data, and its decision from the responses
admission.py  how running members respond, and how the leader changes the membership
aside.py      keeps the data of a member that was removed by force
engine.py     runs these over the links between members

The first two do no I/O, so the simulator runs them too.
"""
