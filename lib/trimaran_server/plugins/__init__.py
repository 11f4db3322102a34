"""Runs the plugins that use a whole node. The kernel loads storage, transport, auth and authorizers.

frontends/  the protocols that clients speak
services/   further RPCs
tasks/      background work on the leader
"""
