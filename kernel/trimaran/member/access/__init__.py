"""Who the caller is, and what it may do. Start with `authorize` in authorization.py.

auth_port.py      what this needs from auth plugins
port.py           threads for policy plugins
results.py        validates what policy plugins return
callers.py        identifies the caller, and announces changes of permissions
authorizers.py    the chain of authorizer plugins
lease_keys.py     asks that chain about many keys
authorization.py  one authorization, by the stored roles or by the chain
agreement.py      warns if members have different policies
"""
