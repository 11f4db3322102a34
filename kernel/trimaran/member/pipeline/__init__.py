"""The path of every request, whichever way it arrives: decode, validate, authorize, admit, handle, observe.

pipeline.py      the stages of a call with one request; streams.py and watches.py: of each message of a stream
call.py          a call as its service sees it, and the event at its end
access.py        one authorization, by the stored roles or by the chain of authorizer plugins
authorizers.py   that chain; lease_keys.py asks it about many keys
admission.py     the admission checks
results.py       validates what both kinds of plugin return
agreement.py     compares the plugins of members
port.py          what all of this needs from the runtime
"""
