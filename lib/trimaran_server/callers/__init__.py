"""Clients inside a member that act as a caller: those of tasks, frontends and services. A part of the node.

calls.py gives each call the caller's identity, and clients.py opens and closes a client.
"""
