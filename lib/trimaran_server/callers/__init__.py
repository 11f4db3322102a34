"""Clients inside a member that act as a caller: those of tasks, frontends and services.

calls.py    gives each call the caller's identity
clients.py  opens and closes a client
"""
