"""Leases that the client keeps alive.

lease_expiry.py  until when a holder may rely on its lease
shared.py        leases that many keys share
renewals.py      the loop that renews leases
leasing.py       grants, holds and revokes a lease
"""
