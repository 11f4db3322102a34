"""HTTP/2 framing without I/O: bytes in, bytes out. Has the common part of both sides, and the client's side.

    frames.py         constants, and functions that build single frames
    headers.py        decodes HPACK blocks, with a cache by their bytes; encodes single literals
    budget.py         limits for what a peer may request before it counts as a flood
    gunzip.py         decompresses gRPC messages, with a size limit
    connection.py     the common part of a connection: settings, windows, header blocks, the order of output
    requests.py       encodes request fields to HPACK blocks, with a cache
    responses.py      checks whether the fields of a response are valid
    client_stream.py  one stream of a client: its states, its unsent data, and how it ended
    client.py         one connection, the client's side: opens streams, handles their responses and ends

It knows nothing of sockets, clocks or the content of requests. The server's side is in the etcd frontend
(`trimaran_etcd.h2`).

Neither the h2 library nor grpcio is used, because both are several times slower for small unary calls.
`python -m tests.benchmark.http2` measures this; docs/decisions.md has the results.
"""
