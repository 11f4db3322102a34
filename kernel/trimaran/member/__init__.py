"""One member, without I/O. In this map and in those of the sub-packages, a row imports only the rows above it.

base/         what all parts share
parts/        what a member is made of
member.py     the member, with its order of entries, its state, and the requests that wait for either
waits.py      what steps can wait for in a member
duties/       background work
access/       who the caller is, and what it may do
"""
