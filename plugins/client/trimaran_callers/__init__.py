"""Clients inside a member that act as a caller: those of tasks, frontends and services. An optional part of the kernel.

calls.py gives each call the caller's identity, and clients.py opens and closes a client.
"""
