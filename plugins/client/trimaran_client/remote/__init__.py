"""The client's side of the network: connections, the choice of an endpoint, retries, and streams that reconnect.

endpoint.py    parses an endpoint's URL
dialling.py    connects a socket to an endpoint, with TLS if required
receiving.py   waits for data on a socket
link.py        one open connection: reading, sending, keepalive
grpc.py        encodes and decodes gRPC messages and response headers (pure)
calls.py       running calls on a link, and their errors; failures.py has two of these
deadlines.py   the deadlines of running calls, watched by one task
channel.py     one endpoint: calls and streams over a link, which is opened when needed
balancer.py    chooses the endpoint: round-robin, without those that fail or lag
retrying.py    decides which failed calls may be retried (pure)
tokens.py      a user's token: requested, stored, renewed
reopening.py   the connections of a forked child
backend.py     implements trimaran_client.backend.Backend with these
watches.py     all watches over one stream, resumed after a reconnect
renewals.py    the streams that carry the renewals of leases
connecting.py  `connect`
"""
