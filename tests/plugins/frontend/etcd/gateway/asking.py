"""Requests to a gateway: a single one, a stream of objects, or raw bytes; with the standard library alone."""

from __future__ import annotations

import base64
import http.client
import json
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from tests.servers import Server

#: A test that waits longer than this for a response has failed.
HANGS_AFTER_S = 20.0


def b64(text: str | bytes) -> str:
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


class Response(NamedTuple):
    status: int
    fields: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def connect(server: Server) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", server.port, timeout=HANGS_AFTER_S)


def ask(server: Server, path: str, body: object = None, method: str = "", **fields: str) -> Response:
    """Send one request on a new connection; POST if there is a body. `fields` are headers, with _ in place of -."""
    connection = connect(server)
    try:
        return ask_on(connection, path, body, method, **fields)
    finally:
        connection.close()


def ask_on(
    connection: http.client.HTTPConnection, path: str, body: object = None, method: str = "", **fields: str
) -> Response:
    data = body if body is None or isinstance(body, str | bytes) else json.dumps(body)
    headers = {name.replace("_", "-"): value for name, value in fields.items()}
    connection.request(method or ("GET" if body is None else "POST"), path, data, headers)
    response = connection.getresponse()
    return Response(response.status, {name.lower(): value for name, value in response.headers.items()}, response.read())


class Stream:
    """A streaming response: `next` returns the next object."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self.status = response.status
        self._response = response

    def next(self) -> Any:
        line = self._response.readline()
        assert line, "the stream has ended"
        return json.loads(line)

    def rest(self) -> list[Any]:
        return [json.loads(line) for line in self._response]


@contextmanager
def streaming(server: Server, path: str, body: object, **fields: str) -> Iterator[Stream]:
    connection = connect(server)
    try:
        headers = {name.replace("_", "-"): value for name, value in fields.items()}
        connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        yield Stream(response)
        response.close()
    finally:
        connection.close()


@contextmanager
def raw(server: Server) -> Iterator[socket.socket]:
    with socket.create_connection(("127.0.0.1", server.port), HANGS_AFTER_S) as connection:
        yield connection


def read_all(connection: socket.socket) -> bytes:
    """Read until the server closes the connection; a reset counts as the end, too."""
    pieces = []
    try:
        while piece := connection.recv(65_536):
            pieces.append(piece)
    except ConnectionResetError:
        pass
    return b"".join(pieces)
