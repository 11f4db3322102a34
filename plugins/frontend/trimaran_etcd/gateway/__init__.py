"""The API as JSON over HTTP, like etcd's gateway, and health pages. Takes bytes and objects, makes calls and responses.

mapping.py     converts messages of the API to JSON and back
documents.py   splits a body into JSON objects while it arrives
slices.py      writes large responses in several turns
statuses.py    HTTP statuses for gRPC codes, and the bodies of errors
routes.py      the RPC for each URL path
exchange.py    a request and its response, for both HTTP versions
call.py        an exchange as a `Call` of the member
health.py      /health, /livez, /readyz
menu.py        the views that pages plugins add to the console
origins.py     which web pages may call the member
site.py        selects the response for a request; CORS

Pure: no socket, clock or trio; `http1.py` and `h2web.py` in the parent package transport the bytes.
Source: etcd server/embed/serve.go, server/etcdserver/api/etcdhttp/; grpc-gateway runtime (behaviour).
"""
