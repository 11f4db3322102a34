"""Runs a command with a connected client, and reports errors as etcdctl does.

Everything runs in trio. A signal ends a command either by cancellation (`until_signal`) or by KeyboardInterrupt.
"""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

import trio
from google.protobuf.message import Message

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.failures import failures_of
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failed
from trimaran_cli.ctl.flags import Settings, current_endpoints
from trimaran_client.batching import is_too_large
from trimaran_client.client import Client
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.connecting import EtcdctlConnection, RemoteClient, connect
from trimaran_client.remote.endpoint import is_directory
from trimaran_client.remote.failures import ConnectionLost, MixedClusters, NotSent
from trimaran_client.undo.times import HistoryCompacted, TimesUnavailable

T = TypeVar("T")
M = TypeVar("M", bound=Message)

#: Servers close a connection that is pinged more often than every 5 s while they have nothing to send.
_KEEPALIVE_S_MIN = 6.0
_MESSAGE_BYTES_MAX = 2**31 - 1

#: The remedy for each error whose etcd message does not give one.
_NEXT: tuple[tuple[type[ApiError], str], ...] = (
    (
        NotSent,
        "check --endpoints (or ETCDCTL_ENDPOINTS), that a server is listening, and whether it needs TLS or another --cert",
    ),
    (ConnectionLost, "the request may have been applied: check before you retry"),
    (MixedClusters, "list the members of only one cluster in --endpoints"),
    (errors.NotSupportedForLearner, "add a voting member to --endpoints"),
    (errors.UserEmpty, "pass --user NAME, or the --cert or --auth-jwt-token that the cluster's policy requires"),
    (errors.AuthFailed, "check --user and its password"),
    (errors.InvalidAuthToken, "log in with --user NAME, or pass another --auth-jwt-token"),
    (
        errors.PermissionDenied,
        "see which rule decides: trimaran auth can-i. An administrator grants access in the policy file "
        "if the members have one, or with trimaran role grant-permission if they use stored roles",
    ),
    (
        errors.NoSpace,
        "free up space: see trimaran usage, and delete keys. If the members keep all history, also compact, "
        "then trimaran alarm disarm",
    ),
    (HistoryCompacted, "older keys are in the backups: see docs/backup.md, and trimaran revert --from URL"),
    (TimesUnavailable, "use a revision instead of a time; trimaran history KEY lists the revisions"),
    (errors.Compacted, "this revision was compacted: use a newer one"),
    (errors.RootUserNotExist, "create the user first: trimaran user add root"),
    (
        errors.DeadlineExceeded,
        "check whether there is a leader: trimaran endpoint status; or increase --command-timeout",
    ),
    (errors.NoLeader, "check which members are running: trimaran endpoint status --cluster"),
    (errors.LeaseNotFound, "list the leases: trimaran lease list"),
    (errors.MemberNotFound, "list the members: trimaran member list"),
)


def run(
    settings: Settings,
    work: Callable[[RemoteClient], Awaitable[T]],
    exit_code: int = EXIT_ERROR,
    *,
    log_in_first: bool = False,
) -> T:
    """Run `work` with a client. Raises Failed, with `exit_code` for server errors.

    `log_in_first` is for work that starts with a watch, which would wait for its login without a time limit.
    """
    try:
        connection = connected(settings)
    except (ValueError, OSError) as error:
        raise Failed(str(error), EXIT_BAD_ARGS) from error

    async def main() -> T:
        async with connection as client:
            if log_in_first:
                await _log_in(client)
            return await work(client)

    return run_trio(main, exit_code)


async def _log_in(client: RemoteClient) -> None:
    assert isinstance(client.backend, RemoteBackend)
    caller = client.backend.caller
    if caller.tokens.missing:
        await caller.renew_token_in_time(caller.tokens.current)


def connected(settings: Settings, **changed: Any) -> connect:
    """A client that is not opened yet. Raises ValueError for invalid endpoints or files, OSError for missing files."""
    urls, options = [settings.url(each) for each in settings.endpoints], {**settings.options(), **changed}
    if len(urls) == 1 and is_directory(urls[0]):
        from trimaran_host.shared.guest import Guest  # only now, so that other commands start faster

        return Guest(urls, **options)
    return EtcdctlConnection(urls, **options)


def for_long_calls(settings: Settings) -> Settings:
    """Settings for a call that may be silent for minutes, and would have to start again on a new connection."""
    return replace(settings, keepalive_time=max(settings.keepalive_time, _KEEPALIVE_S_MIN))


def for_stored_values(settings: Settings) -> Settings:
    """Settings for writing values that a store has accepted before: by default, only the server limits their size."""
    return replace(settings, max_request_bytes=settings.max_request_bytes or _MESSAGE_BYTES_MAX)


def run_trio(main: Callable[[], Awaitable[T]], exit_code: int = EXIT_ERROR) -> T:
    try:
        return trio.run(main)
    except ApiError as error:
        raise failed(error, exit_code) from error
    except TimeoutError as error:  # raised when a lock or a leadership is released
        raise Failed(str(error) or "context deadline exceeded", exit_code) from error
    except BaseExceptionGroup as group:
        first = failures_of(group)[0]
        if isinstance(first, ApiError):
            raise failed(first, exit_code) from group
        raise first from group


def failed(error: ApiError, exit_code: int = EXIT_ERROR, template: str = "{}") -> Failed:
    """The error for the command. As in etcdctl, which logs in first, a rejected login counts as a failed connection."""
    code = EXIT_BAD_CONNECTION if isinstance(error, errors.AuthFailed) else exit_code
    return Failed(template.format(text_of(error)), code, next_step(error))


def text_of(error: ApiError) -> str:
    """Format an error as etcdctl does: plain text for one in etcd's table, and Go's form for any other status."""
    return error.go_text if isinstance(error, errors.StatusError) else error.text


def next_step(error: ApiError) -> str:
    if is_too_large(error):  # a mirror's note names the key
        return "; ".join(getattr(error, "__notes__", ()))
    if isinstance(error, NotSent) and (endpoints := current_endpoints()) and all(map(is_directory, endpoints)):
        return ""  # the error has the reason, and a directory needs neither a server nor TLS
    return profile_step(error) or next((step for kind, step in _NEXT if isinstance(error, kind)), "")


async def call(client: Client, method: str, request: Message, response: type[M], *, endpoint: str | None = None) -> M:
    """Call a method of the API, such as "KV/Range"; returns the whole message with its header."""
    path = f"/etcdserverpb.{method}"
    return response.FromString(await client.backend.call(path, request.SerializeToString(), endpoint=endpoint))


async def members_of(client: Client) -> list[pb.Member]:
    request = pb.MemberListRequest(linearizable=True)
    return list((await call(client, "Cluster/MemberList", request, pb.MemberListResponse)).members)


def ask(settings: Settings, method: str, request: Message, response: type[M], exit_code: int = EXIT_ERROR) -> M:
    """Make one call, with its own client."""

    async def work(client: RemoteClient) -> M:
        return await call(client, method, request, response)

    return run(settings, work, exit_code)


async def until_signal(work: Callable[[], Awaitable[None]], *others: int) -> bool:
    """Run `work` until SIGINT, SIGTERM or one of `others` cancels it. Returns whether one came, after its clean-up."""
    signalled = False
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *others) as signals:
        async with trio.open_nursery() as nursery:

            async def wait_for_signal() -> None:
                nonlocal signalled
                await anext(signals)
                signalled = True
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for_signal)
            await work()
            nursery.cancel_scope.cancel()
    return signalled
