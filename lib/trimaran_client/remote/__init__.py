"""The client's side of the network: connections, the choice of an endpoint, retries, and streams that reconnect.

failures.py           the errors of calls that got no response
endpoint.py           parses an endpoint's URL
certificates.py       the TLS settings
visits.py             shows a directory's next host that this client is running
tls_handshake.py      runs a TLS handshake on a socket
dialling.py           connects a socket to an endpoint, with TLS if required
receiving.py          waits for data on a socket
grpc.py               encodes and decodes gRPC messages and response headers (pure)
settings.py           the settings of a connection
unary.py              collects the response of a call with one message (pure)
deadlines.py          the deadlines of running calls, watched by one task
link.py               one open connection: reading, sending, keepalive
calls.py              running calls on a link, and their errors
channel.py            one endpoint: calls and streams over a link, which is opened when needed
retrying.py           decides which failed calls may be retried (pure)
leader_need.py        decides which calls of a command ask for a member with a leader (pure)
balancer.py           chooses the endpoint: round-robin, without those that fail or lag
tokens.py             a user's token: requested, stored, renewed
thread_connection.py  a connection on which the calling thread does its own I/O
thread_dialling.py    opens one, if that works immediately
first_attempt.py      the calls of a short command over those
cluster_check.py      notices endpoints of different clusters
route.py              the interface that carries a request's bytes
caller.py             the event loop's route: tries endpoints in turn, within the timeout
continuity.py         notices that the store was restored or replaced
persistent_stream.py  a stream that is reopened whenever it breaks
watches.py            all watches over one stream, resumed after a reconnect
renewals.py           the streams that carry the renewals of leases
reopening.py          the connections of a forked child
backend.py            the meaning of a call, on any route: encoding, the read cache and continuity
connecting.py         `connect`
"""
