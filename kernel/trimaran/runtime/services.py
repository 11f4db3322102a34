"""The RPCs that a member serves: those of the kernel and its optional parts, and those of services plugins (hooks/services.py).

No I/O, so the simulator uses it too. A plugin reaches the store only through the member's own methods, so every check
that applies to a client applies to it.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Coroutine, Generator, Iterable, Mapping
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from trimaran.api.call import Call, InProcess, Method
from trimaran.api.errors import ApiError, StatusCode, StatusError, from_status
from trimaran.api.messages import ResponseHeader
from trimaran.api.services import RPCS
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.services import ServiceMethod, ServicesOptions, Waiting
from trimaran.member.member import Member
from trimaran.member.services import core_methods, served_paths
from trimaran.member.services.base import later, run_for, starter, writable
from trimaran.member.steps import Resume, Steps
from trimaran.member.version import api_version
from trimaran.mvcc.watch import Watcher
from trimaran.runtime.config import NodeConfig
from trimaran.runtime.optional import optional_part
from trimaran.runtime.stores import StoreWork

_PATH: Final = re.compile(r"/[\w.]+/\w+", re.ASCII)
#: The RPCs that `ServiceCall.request` can call, by request class.
_UNARY: Final = {
    rpc.request: rpc
    for rpc in RPCS.values()
    if rpc.service.startswith("etcdserverpb.") and not rpc.client_streaming and not rpc.server_streaming
}


def open_services(config: NodeConfig, plugins: Plugins, log: Logger) -> list[ServiceMethod]:
    """The methods of the configured services plugins. Raises PluginError."""
    methods: dict[str, ServiceMethod] = {}
    selected = map(plugins.services, (*config.default_services, *config.services))
    for plugin in {plugin.name: plugin for plugin in selected}.values():
        options = make_options(plugin, config.plugin_options.get(f"services.{plugin.name}", {}))
        for method in plugin.open(ServicesOptions(log, options)):
            where = f"services plugin {plugin.name!r} declares {method.path!r}"
            if not _PATH.fullmatch(method.path):
                raise PluginError(f"{where}, which is not a gRPC path: write /package.Service/Method")
            if method.path in methods or method.path.startswith("/etcdserverpb."):
                raise PluginError(f"{where}, which belongs to the kernel or to another plugin")
            methods[method.path] = method
    return list(methods.values())


def served_methods(member: Member, store_work: StoreWork, services: Iterable[ServiceMethod] = ()) -> dict[str, Method]:
    """The methods of the member, by path. Its reported API level is computed from them."""
    methods = core_methods(member)
    for name, arguments in (("auth_service", ()), ("maintenance_service", (store_work,))):
        try:
            methods |= optional_part(name)(member, *arguments)
        except PluginError as error:
            member.host.warn("service_missing", service=name, error=str(error), next_step="reinstall trimaran")
    for each in services:
        handle = partial(_start, member, methods, each)
        start = starter(member, each.path, handle, each.request.FromString, each.access, each.on_learners)
        methods[each.path] = Method(each.path, False, each.streaming, start)
    member.api_version = api_version(served_paths(methods))
    return methods


def _start(member: Member, methods: Mapping[str, Method], method: ServiceMethod, call: Call, request: Any) -> None:
    run_for(member, call, _ServiceCall(member, methods, method, call).run(request), streaming=method.streaming)


class _Wait:
    """The only value that a handler may yield."""

    def __init__(self, wait: Callable[[Resume], None]) -> None:
        self.wait = wait


class _ServiceCall:
    """Implements hooks.services.ServiceCall."""

    def __init__(self, member: Member, methods: Mapping[str, Method], method: ServiceMethod, call: Call) -> None:
        self._member = member
        self._method = method
        self._methods = methods
        self._call = call
        self.metadata = call.metadata

    def run(self, request: Any) -> Steps:
        """Handlers are resumed in the middle of the member's turn, which their exceptions must not interrupt."""
        method = self._method
        try:
            response = yield from _unwrapped(method.handle(self, request))
            if not method.streaming and not isinstance(response, Message):
                raise TypeError(f"the handler returned {type(response)}, which is not a protobuf message")
            data = b"" if method.streaming else response.SerializeToString()
        except ApiError:
            raise
        except Exception as error:
            self._member.host.warn("service_failed", rpc=method.path, error=traceback.format_exc())
            raise StatusError(StatusCode.INTERNAL, f"{method.path} failed; the member's log has the cause") from error
        if method.streaming:
            self._call.finish()
        else:
            self._call.reply(data)

    @property
    def stopping(self) -> bool:
        return self._member.stopped is not None

    def header(self, revision: int) -> ResponseHeader:
        member = self._member
        return ResponseHeader(
            cluster_id=member.cluster_id, member_id=member.id, revision=revision, raft_term=member.order.term
        )

    def request(self, message: Message) -> Waiting[Any]:
        inner = (_TrustedCall if isinstance(self._call, InProcess) else _InnerCall)(self._call, message)
        try:
            result = yield _Wait(partial(inner.start, self._methods))
        finally:
            inner.cancel()
        if isinstance(result, ApiError):
            raise result
        return inner.rpc.response.FromString(result)

    def clean_up(self, message: Message) -> None:
        def ended(result: bytes | ApiError) -> None:
            if isinstance(result, ApiError) and not self.stopping:
                self._member.host.warn("service_clean_up_failed", rpc=self._call.path, error=result.text)

        _TrustedCall(self._call, message).start(self._methods, ended)

    def wait_for_change(
        self, key: bytes, range_end: bytes = b"", *, after: int, deletes_only: bool = False
    ) -> Waiting[None]:
        if not isinstance(key, bytes) or not isinstance(range_end, bytes):
            raise TypeError("key and range_end must be bytes")
        member, sink = self._member, _Wakeup()
        member.machine.auth.check_read(member.authorizer.who(self._call), key, range_end)
        start = max(int(after), 0) + 1
        watcher = member.hub.add(
            0, key, range_end, start, want_prev_kv=False, no_put=deletes_only, no_delete=False, sink=sink
        )
        member.host.wake()
        try:
            yield _Wait(sink.wait)
        finally:
            member.hub.remove(watcher)

    def send(self, message: Message) -> Waiting[None]:
        if not self._method.streaming:
            raise TypeError("`send` is only for a method that is declared with streaming=True")
        if not self._call.send(message.SerializeToString()):
            yield _Wait(writable(self._call))

    def sleep(self, seconds: float) -> Waiting[None]:
        if not seconds >= 0:
            raise ValueError(f"cannot sleep for {seconds} seconds")
        yield _Wait(later(self._member, float(seconds)))


def _unwrapped(handler: object) -> Steps:
    if isinstance(handler, Coroutine):
        handler.close()
        raise TypeError("a handler cannot be async: write a generator, with `yield from` in place of `await`")
    if not isinstance(handler, Generator):
        return handler  # it had nothing to wait for
    value = None
    try:
        while True:
            try:
                waiting = handler.send(value)
            except StopIteration as end:
                return end.value
            if not isinstance(waiting, _Wait):
                raise TypeError(f"the handler yielded {waiting!r}: it must use `yield from` on a method of its call")
            value = yield waiting.wait
    finally:
        handler.close()


class _InnerCall:
    """A unary call of the member's own methods, with the credentials of `outer`. Implements api.call.Call."""

    def __init__(self, outer: Call, message: Message) -> None:
        if type(message) not in _UNARY:
            raise TypeError(f"{type(message)} is not the request of a unary RPC in trimaran.api.messages")
        self.rpc = _UNARY[type(message)]
        self.path = self.rpc.path
        # The outer call was checked for a leader. A later request of it waits for the next one.
        self.metadata: Mapping[str, str] = {key: value for key, value in outer.metadata.items() if key != "hasleader"}
        self.peer = outer.peer
        self.common_name = outer.common_name
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self._data = message.SerializeToString()
        self._done: Resume | None = None

    def start(self, methods: Mapping[str, Method], done: Resume) -> None:
        self._done = done
        methods[self.path].start(self, self._data)

    def cancel(self) -> None:
        if self._done is not None:
            self._done, self.cancelled = None, True
            if self.on_cancel is not None:
                self.on_cancel()

    def _end(self, result: bytes | ApiError) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(result)

    def reply(self, message: bytes) -> None:
        self._end(message)

    def fail(self, code: int, text: str) -> None:
        self._end(from_status(code, text))

    def send(self, _message: bytes) -> bool:
        raise AssertionError("a unary method replies once")

    def finish(self) -> None:
        raise AssertionError("a unary method replies once")


class _TrustedCall(_InnerCall, InProcess):
    """Has all permissions."""


class _Wakeup:
    """The sink of a watcher. Ends one wait, even if the event arrives before the wait begins."""

    def __init__(self) -> None:
        self._happened = False
        self._resume: Resume | None = None

    def wait(self, resume: Resume) -> None:
        if self._happened:
            resume(None)
        else:
            self._resume = resume

    def _wake(self) -> None:
        self._happened = True
        if self._resume is not None:
            self._resume(None)

    def deliver(self, _watcher: Watcher, _fields: bytes, _count: int, _revision: int) -> None:
        self._wake()

    def compacted(self, _watcher: Watcher, _compact_revision: int) -> None:
        self._wake()

    def caught_up(self) -> None:
        """Ignored: no progress was requested."""
