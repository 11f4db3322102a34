"""An identity provider in this process: publishes keys, and signs tokens for tests.

tests/plugins/auth/test_oidc_provider.py has a real one.
"""

from __future__ import annotations

import json
import select
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt

from tests.plugins.auth.keys import for_pyjwt, key
from trimaran.hooks.auth import Bearer, Tokens

#: The time of `Clock` when a test begins.
NOW_S = 1_800_000_000


class Issuer:
    """Attributes:
    keys: numbers of the published keys, by their name.
    changed: overrides for the discovery document.
    asked: the paths of requests.
    status: the HTTP status of every response.
    keys_type: the media type that a request for the keys must accept.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.method = "RS256"
        self.keys = {"one": 0}
        self.changed: dict[str, Any] = {}
        self.asked: list[str] = []
        self.status = 200
        self.credentials: list[str | None] = []
        self.keys_type = "application/json"

    def document(self, path: str) -> Any:
        if path == "/.well-known/openid-configuration":
            return {"issuer": self.url, "jwks_uri": f"{self.url}/keys", **self.changed}
        return {"keys": [self.jwk(name, number) for name, number in self.keys.items()]}

    def jwk(self, name: str, number: int) -> dict[str, Any]:
        public = key(self.method, number).public_key()
        return {**json.loads(jwt.get_algorithm_by_name(self.method).to_jwk(public)), "kid": name, "use": "sig"}

    def token(
        self, *, kid: str | None = "one", number: int = 0, typ: str = "JWT", more: Any = (), **claims: Any
    ) -> str:
        """A valid token with the given overrides. A claim set to None is omitted. `typ` is the header's."""
        reported = {"iss": self.url, "aud": "trimaran", "sub": "alice", "iat": NOW_S, "exp": NOW_S + 300, **claims}
        reported.update(more)
        headers = {"typ": typ} | ({} if kid is None else {"kid": kid})
        reported = {name: value for name, value in reported.items() if value is not None}
        return jwt.encode(reported, for_pyjwt(key(self.method, number), self.method), self.method, headers)


@contextmanager
def issuer(tls: ssl.SSLContext | None = None) -> Iterator[Issuer]:
    """Serves on a free port until the end of the block."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            made.asked.append(self.path)
            made.credentials.append(self.headers["Authorization"])
            body = json.dumps(made.document(self.path)).encode()
            acceptable = self.path != "/keys" or made.keys_type in self.headers["Accept"]
            self.send_response(made.status if acceptable else 406)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Location", f"{made.url}/elsewhere")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: Any) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        made = Issuer(f"{'http' if tls is None else 'https'}://localhost:{server.server_port}")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield made
        finally:
            server.shutdown()
            thread.join()


def resolved(tokens: Tokens, token: str) -> Bearer:
    """The bearer of a valid token, once the keys have been fetched."""
    deadline = time.monotonic() + 30
    while (bearer := tokens.resolve(token)) is None:
        assert time.monotonic() < deadline, "the token is not accepted"
        select.select([], [], [], 0.005)
    return bearer
