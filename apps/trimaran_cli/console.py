"""`trimaran console`: serves the web console from this process, and forwards its calls to a store's directory.

Invariant: nothing but the console's own files is served without the token. The page sends it in a header, because a
browser would also send a cookie to other users' ports on this machine.
"""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final, cast

import anyio
import click
import trio
from google.protobuf.message import Message
from google.protobuf.struct_pb2 import Struct
from google.protobuf.wrappers_pb2 import StringValue

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.services import RPCS
from trimaran.failures import reason_of
from trimaran.file_status import is_dir
from trimaran.hooks.pages import MENU_PATH, Page
from trimaran_cli.ctl.calls import members_of
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.session import run, until_signal
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.connecting import RemoteClient
from trimaran_client.remote.endpoint import DIRECTORY_SOCKET
from trimaran_console.files import FIELDS, PREFIX, read_pages
from trimaran_console.read_only import is_read
from trimaran_diagnostics.console_calls import CONSOLE, TASKS
from trimaran_diagnostics.console_tasks import run_task
from trimaran_etcd.gateway.mapping import Form, MappingError, form_of, parse
from trimaran_etcd.gateway.routes import METRICS, SERVICES_PREFIX, paths
from trimaran_etcd.gateway.statuses import error_body, http_status, stream_error
from trimaran_etcd.http1_reader import Head, InvalidRequest, RequestReader
from trimaran_etcd.http1_writer import CHUNKED, CLOSE, LAST_CHUNK, chunk, response_head
from trimaran_support.socket_paths import socket_address

_LOOPBACK: Final = "127.0.0.1"
_REQUEST_S: Final = 60.0
_BODY_BYTES_MAX: Final = 64 << 20
_WATCH: Final = "/etcdserverpb.Watch/Watch"
#: The RPCs of services plugins that are forwarded, with their messages. All only read.
_SERVICES: Final[dict[str, tuple[type[Message], type[Message]]]] = {
    CONSOLE + "Health": (pb.DescribeRequest, pb.MemberDescription),
    CONSOLE + "Trends": (pb.DescribeRequest, pb.MemberDescription),
    "/trimaran.Authorization/CanI": (Struct, Struct),
}
#: {URL path: path of the RPC}
_ROUTES: Final = {**paths(), **{SERVICES_PREFIX + path: path for path in _SERVICES}}
#: {URL path: name}. They run here, so that they also work with the host of an earlier release.
_TASKS: Final = {SERVICES_PREFIX + CONSOLE + name: name for name in TASKS}
_NO_PLUGIN_VIEWS: Final = Page("application/json", b"[]", FIELDS)


@command("console", words="DATA_DIR")
@click.option("--port", type=click.IntRange(0, 65535), default=0, show_default="a free one", help="Port on 127.0.0.1.")
@click.option("--write", is_flag=True, help="Allow changes.")
def console(settings: Settings, words: tuple[str, ...], port: int, write: bool) -> None:
    """Serve the web console for the store in DATA_DIR, until Ctrl-C.

    It prints an address with a secret token. Anyone on this machine who knows it has this command's access to the store.
    """
    try:
        is_valid = len(words) == 1 and is_dir(directory := os.path.abspath(os.path.expanduser(words[0])))
    except OSError as error:
        raise click.ClickException(f"cannot read {words[0]}: {reason_of(error)}") from error
    if not is_valid:
        bad_args("console expects the directory of a store, such as ./data")

    async def serve(client: RemoteClient) -> None:
        await members_of(client)  # so that a store that cannot be used is reported here
        try:
            listeners = await trio.open_tcp_listeners(port, host=_LOOPBACK)
        except OSError as error:
            raise Failed(f"cannot listen on port {port}: {error}", next_step="choose another --port") from error
        site = _Site(client, directory, listeners[0].socket.getsockname()[1], write=write)
        click.echo(f"Open {site.url}\nKeep this address private. Stop with Ctrl-C.")
        await trio.serve_listeners(site.serve, listeners)

    run(settings.at(directory), lambda client: until_signal(partial(serve, client)))


class _Exchange:
    """A connection with one request."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.stream = stream
        self._reader = RequestReader()
        self._is_chunked = self._has_begun = False

    async def _receive(self) -> None:
        with trio.fail_after(_REQUEST_S):
            data = await self.stream.receive_some()
        if not data:
            raise trio.BrokenResourceError("the request is incomplete")
        self._reader.add(bytes(data))

    async def head(self) -> Head:
        while (head := self._reader.take_head()) is None:
            await self._receive()
        self._is_chunked = head.knows_chunks
        return head

    async def _body_part(self) -> bytes:
        """Empty at the end of the body."""
        while not (part := self._reader.take_body()) and self._reader.has_body:
            await self._receive()
        return part

    async def body(self) -> bytes:
        body = bytearray()
        while part := await self._body_part():
            body += part
            if len(body) > _BODY_BYTES_MAX:
                raise StatusError(StatusCode.INVALID_ARGUMENT, "the request is too large")
        return bytes(body)

    async def send(self, data: bytes, content_type: str = "application/json", status: int = 200) -> None:
        """A part of the response."""
        if not self._has_begun:
            self._has_begun = True
            framing = [CHUNKED, CLOSE] if self._is_chunked else [CLOSE]
            await self.stream.send_all(response_head(status, [("content-type", content_type), *framing, *FIELDS]))
        await self.stream.send_all(chunk(data) if self._is_chunked else data)

    async def fail(self, code: int, text: str) -> None:
        encode = stream_error if self._has_begun else error_body
        await self.send(encode(code, text), status=http_status(code))

    async def finish(self) -> None:
        if self._has_begun and self._is_chunked:
            await self.stream.send_all(LAST_CHUNK)
        while await self._body_part():  # closing with unread data would reset the connection
            pass


class _Site:
    def __init__(self, client: RemoteClient, directory: str, port: int, *, write: bool) -> None:
        assert isinstance(client.backend, RemoteBackend)
        self._client = client
        self._backend = client.backend
        self._socket = os.path.join(directory, DIRECTORY_SOCKET)
        self._write = write
        self._pages = {**read_pages(write), MENU_PATH: _NO_PLUGIN_VIEWS}
        self._hosts = [f"{host}:{port}".removesuffix(":80") for host in (_LOOPBACK, "localhost")]
        self._token = secrets.token_urlsafe(32)
        self.url = f"http://{_LOOPBACK}:{port}{PREFIX}?token={self._token}"

    async def serve(self, stream: trio.SocketStream) -> None:
        exchange = _Exchange(stream)
        with suppress(InvalidRequest, trio.BrokenResourceError, trio.TooSlowError, OSError):
            request = await exchange.head()
            try:
                await self._respond(request, exchange)
            except ApiError as error:
                await exchange.fail(error.code, error.text)
            except MappingError as error:
                await exchange.fail(StatusCode.INVALID_ARGUMENT, str(error))
            await exchange.finish()

    async def _respond(self, request: Head, exchange: _Exchange) -> None:
        headers, path = request.headers, request.target.partition("?")[0]
        host = headers.get("host", "")
        if host not in self._hosts or headers.get("origin") not in (None, f"http://{host}"):
            raise StatusError(StatusCode.PERMISSION_DENIED, "the request is from or for another site")
        if page := self._pages.get(path):
            await exchange.send(page.body, page.content_type)
        elif path != METRICS and path not in _ROUTES and path not in _TASKS:
            raise StatusError(StatusCode.NOT_FOUND, "Not Found")
        elif not secrets.compare_digest(headers.get("trimaran-console-token", "").encode(), self._token.encode()):
            raise StatusError(StatusCode.PERMISSION_DENIED, "open the address that `trimaran console` has printed")
        elif path == METRICS:
            await exchange.send(await self._metrics(), "text/plain")
        elif path in _TASKS:
            await self._run_task(_TASKS[path], exchange)
        else:
            await self._call(_ROUTES[path], headers.get("grpc-metadata-trimaran-member", ""), exchange)

    def _check_may_write(self) -> None:
        if not self._write:
            raise StatusError(StatusCode.PERMISSION_DENIED, "to make changes, pass --write to `trimaran console`")

    async def _run_task(self, name: str, exchange: _Exchange) -> None:
        request = cast(StringValue, form_of(StringValue).read(parse(await exchange.body())))
        only_reads = TASKS[name]
        if not only_reads:
            self._check_may_write()
        await exchange.send(json.dumps({"json": await run_task(name, self._client, request.value)}).encode())

    async def _metrics(self) -> bytes:
        with socket_address(self._socket) as address:
            stream = await trio.open_unix_socket(address)
        async with stream:
            await stream.send_all(f"GET {METRICS} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
            return b"".join([part async for part in stream]).partition(b"\r\n\r\n")[2]

    async def _call(self, path: str, member: str, exchange: _Exchange) -> None:
        request, response = map(form_of, _message_types(path))
        body = await exchange.body()
        if path == _WATCH:
            messages = [request.read(parse(line)).SerializeToString() for line in body.splitlines()]
            await self._watch(messages, response, exchange)
            return
        message = request.read(parse(body)).SerializeToString()
        if path.endswith(("/Authenticate", "/Revoke")):
            raise StatusError(StatusCode.PERMISSION_DENIED, "to log in, pass --user to `trimaran console`")
        if not (path in _SERVICES or is_read(path, message)):
            self._check_may_write()
        data = await (self._ask(member, path, message) if member.isdecimal() else self._backend.call(path, message))
        await exchange.send(response.encode(data))

    async def _ask(self, member: str, path: str, message: bytes) -> bytes:
        """The store forwards the call to that member."""
        metadata = (("trimaran-member", member),)
        _, stream = await self._backend.caller.open(path, require_leader=False, metadata=metadata)
        with closing(stream):
            await stream.send(message)
            stream.half_close()
            return await stream.receive()

    async def _watch(self, messages: Sequence[bytes], response: Form, exchange: _Exchange) -> None:
        _, stream = await self._backend.caller.open(_WATCH, require_leader=False)

        async def forward() -> None:
            with suppress(anyio.EndOfStream, trio.BrokenResourceError):
                try:
                    for message in messages:
                        await stream.send(message)
                    while True:
                        await exchange.send(b'{"result":%s}\n' % response.encode(await stream.receive()))
                except ApiError as error:
                    await exchange.fail(error.code, error.text)
            nursery.cancel_scope.cancel()

        with closing(stream):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(forward)
                with suppress(trio.BrokenResourceError):
                    await exchange.stream.receive_some()  # until the browser closes the connection
                nursery.cancel_scope.cancel()


def _message_types(path: str) -> tuple[type[Message], type[Message]]:
    return _SERVICES.get(path) or (RPCS[path].request, RPCS[path].response)
