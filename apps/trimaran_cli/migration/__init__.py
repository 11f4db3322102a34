"""Implements `trimaran migrate`: moves a running store, and stops its writes only for a short time.

directory.py    into the data directory of a new member
copy.py         into a running store
cutover.py      the common part of both
fence.py        stops writes to a store, but not reads
"""
