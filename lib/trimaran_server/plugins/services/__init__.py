"""Runs a member's services plugins (trimaran.hooks.services).

activity.py     what they see of the member, and their calls to other members
calls.py        runs their handlers
async_calls.py  the same for async handlers, each with a client of its own
methods.py      opens the plugins, and checks their methods
service_set.py  all services plugins of a node
"""
