"""Opens and calls the plugins that identify and authorize callers.

store_view.py  the state, as policy plugins may read it
policy.py      authorizers, and their threads
passwords.py   the threads that hash and check passwords
auth.py        passwords, tokens and connection identities
"""
