"""A command's calls. A short command makes them without an event loop, whose import would take most of its time.

So this module, and those of short commands, import trio and the client only where they turn out to need them.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Protocol, TypeVar, cast

from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran.platforms import IS_WINDOWS
from trimaran_cli.ctl.exits import EXIT_ERROR
from trimaran_cli.ctl.failures import failed
from trimaran_cli.ctl.flags import Settings
from trimaran_client.process.without_loop import NeedsLoop, complete_here
from trimaran_client.remote.certificates import CertificateFiles
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.first_attempt import FirstAttempts
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.tokens import ClientToken

if TYPE_CHECKING:
    from trimaran_client.remote.connecting import RemoteClient

T = TypeVar("T")
M = TypeVar("M", bound=Message)
Work = Callable[[], Awaitable[None]]


class Calls(Protocol):
    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes: ...


class Caller(Protocol):
    """The part of a client that `run_short` provides."""

    @property
    def backend(self) -> Calls: ...


class _WithoutLoop:
    def __init__(self, backend: FirstAttempts) -> None:
        self.backend = backend


async def call(client: Caller, method: str, request: Message, response: type[M], *, endpoint: str | None = None) -> M:
    """Call a method of the API, such as "KV/Range"; returns the whole message with its header."""
    path = f"/etcdserverpb.{method}"
    return response.FromString(await client.backend.call(path, request.SerializeToString(), endpoint=endpoint))


async def members_of(client: Caller) -> list[pb.Member]:
    request = pb.MemberListRequest(linearizable=True)
    return list((await call(client, "Cluster/MemberList", request, pb.MemberListResponse)).members)


async def find_endpoint(
    client: Caller, settings: Settings, is_wanted: Callable[[pb.StatusResponse], bool]
) -> tuple[str, pb.StatusResponse] | None:
    """The URL and status of the first such endpoint. Skips those that do not respond; raises ApiError if none does."""
    failures = []
    for url in map(settings.url, settings.endpoints):
        try:
            status = await call(client, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse, endpoint=url)
        except ApiError as error:
            if error.code not in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED):
                raise
            failures.append(error)
            continue
        if is_wanted(status):
            return url, status
    if failures and len(failures) == len(settings.endpoints):
        raise failures[0]
    return None


def ask(settings: Settings, method: str, request: Message, response: type[M], exit_code: int = EXIT_ERROR) -> M:
    """Make one call, with its own client."""
    return run_short(settings, lambda client: call(client, method, request, response), exit_code)


def run_short(settings: Settings, work: Callable[[Caller], Awaitable[T]], exit_code: int = EXIT_ERROR) -> T:
    """Like `session.run`, for work whose only write is its last call: it may be started again until then."""
    settings = settings.with_password()
    with suppress(NeedsLoop), closing(_first_attempts(settings)) as attempts:
        try:
            return complete_here(work(_WithoutLoop(attempts)))
        except ApiError as error:
            raise failed(error, exit_code) from error
    from trimaran_cli.ctl.session import run

    return run(settings, work, exit_code)


def _first_attempts(settings: Settings) -> FirstAttempts:
    """Raises NeedsLoop for invalid settings, which the client then explains."""
    urls, options = [settings.url(each) for each in settings.endpoints], settings.options()
    tokens = ClientToken(options.pop("user"), options.pop("password"), options.pop("token"))
    files = [options.pop(name) for name in ("ca_file", "cert_file", "key_file")]
    certificates = CertificateFiles(*files, verify=options.pop("verify"))
    timeout_s = options.pop("timeout_s")
    if IS_WINDOWS or not timeout_s > 0:  # Windows has no `poll`
        raise NeedsLoop
    try:
        channel = ChannelSettings(certificates=certificates, **options)
        for url in urls:
            channel.tls_context(parse_endpoint(url))
    except (ValueError, OSError) as error:
        raise NeedsLoop from error
    return FirstAttempts(urls, channel, tokens, timeout_s)


def whole_client(client: Caller) -> RemoteClient:
    """For work that turns out to need more than `call`. It starts again, unless it has such a client already."""
    if isinstance(client, _WithoutLoop):
        raise NeedsLoop
    return cast("RemoteClient", client)


async def at_once(client: Caller, works: Sequence[tuple[str, Work]]) -> None:
    """Run these concurrently. Each only reads, and only at the endpoint with that URL."""
    if not isinstance(client, _WithoutLoop):
        import trio

        async with trio.open_nursery() as nursery:
            for _, work in works:
                nursery.start_soon(work)
    elif len(works) == 1:
        await works[0][1]()
    elif len(dict(works)) == len(works):
        await client.backend.prepare(dict(works))
        _in_threads([work for _, work in works])
    else:  # two threads cannot share a connection
        raise NeedsLoop


def _in_threads(works: Sequence[Work]) -> None:
    """Raises the first error without waiting for the others, whose connections are closed then."""
    outcomes: SimpleQueue[Exception | None] = SimpleQueue()

    def run(work: Work) -> None:
        try:
            outcomes.put(complete_here(work()))
        except Exception as error:
            outcomes.put(error)

    for work in works:
        threading.Thread(target=run, args=(work,), daemon=True).start()
    for _ in works:
        if error := outcomes.get():
            raise error
