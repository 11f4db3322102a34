"""Runs a member's frontends (trimaran.hooks.frontend). Loaded only if it serves clients.

selection.py     which frontend listens where
frontend_set.py  all frontends of a node
"""
