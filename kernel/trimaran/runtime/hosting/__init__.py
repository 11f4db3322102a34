"""Opens and calls the plugins and optional parts of a running member.

auth.py        passwords, tokens and connection identities
store_view.py  the state, as policy plugins may read it
policy.py      authorizers, admission checks and observers
services.py    the RPCs that the member serves
upkeep.py      its background work
"""
