"""Opens and calls the plugins of a running member.

store_view.py  the state, as policy plugins may read it
policy.py      authorizers, admission checks and observers
auth.py        passwords, tokens and connection identities
"""
