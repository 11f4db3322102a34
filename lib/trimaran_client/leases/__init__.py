"""Leases that the client keeps alive.

lease_expiry.py  until when a holder may rely on its lease
renewals.py      the loop that renews leases
leasing.py       grants, holds and revokes a lease
"""
