"""The interface to a server, and the calls that take several requests or responses.

backend.py    the interface between a client and its server
outage.py     repeats calls during an outage
scanning.py   reads a range in pages
resuming.py   resumes a watch after an outage
watching.py   watches
responses.py  the responses of a streaming RPC
"""
