"""Starts a node from its settings. Importing it must not load the client, for which a host has no use.

discovery.py  finds the members of a new cluster
logs.py       the log of a program's node
refusals.py   refuses a node that lacks a recorded protection
copies.py     refuses a copy or a restore with its original's backup or audit log
sequence.py   the start sequence of every node
program.py    what a program's node needs before that
"""
