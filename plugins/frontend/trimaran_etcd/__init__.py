"""trimaran_etcd: the client frontend. Serves etcd's API over gRPC and as JSON over HTTP, and health pages, on one port.

h2/            HTTP/2 framing, without I/O
grpc.py        gRPC headers, statuses, timeouts, gzip
call.py        one RPC, and the session of a connection
reads.py       the requests that can be repeated
gateway/       the API as JSON over HTTP, and pages
metrics/       counters, and the format of /metrics
http1.py       HTTP/1.1 on the same port; http1_reader.py and http1_writer.py have its syntax
h2web.py       a request of the gateway over HTTP/2
dates.py       the current time in HTTP's format
client_tls.py  TLS of the client ports, by etcd's flags
handshakes.py  the thread that runs TLS handshakes, and their order
tracing.py     spans of calls, with OpenTelemetry
wire.py        the socket of one connection
timeouts.py    what a connection can be waiting for, and for how long
poll.py        finds the sockets that are ready: one wait for all connections
frontend.py    accept loops, deadlines, graceful shutdown
listeners.py   binds the sockets of client URLs
plugin.py      the entry point for the kernel's loader
"""

from __future__ import annotations

from trimaran_etcd.frontend import EtcdFrontend
from trimaran_etcd.h2.connection import Limits
from trimaran_etcd.listeners import Listener, open_listeners
from trimaran_etcd.options import EtcdOptions
from trimaran_etcd.plugin import trimaran_frontend

__all__ = ["EtcdFrontend", "EtcdOptions", "Limits", "Listener", "open_listeners", "trimaran_frontend"]
