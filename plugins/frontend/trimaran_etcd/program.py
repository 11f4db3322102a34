"""Calls from the other processes of the program that embeds the member, which have that program's permissions."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from trimaran.api.call import InProcess
from trimaran_etcd.unix_peers import UnixAddress

if TYPE_CHECKING:
    from trimaran_etcd.call import GrpcCall

#: A call with one of these acts as a user. The client sends the last because it has no token while auth is off.
CREDENTIAL_FIELDS: Final = frozenset({"token", "authorization", "trimaran-has-user"})


class ProgramAddress(UnixAddress):
    """The peer of a connection to a listener that only the program's own user can reach."""

    __slots__ = ()


class ProgramCall(InProcess):
    """Forwards to a GrpcCall, which is compiled and so cannot have the mixin itself."""

    __slots__ = ("_call", "common_name", "fail", "finish", "metadata", "path", "peer", "reply", "reply_long", "send")

    def __init__(self, call: GrpcCall) -> None:
        self._call = call
        self.path, self.metadata, self.peer, self.common_name = call.path, call.metadata, call.peer, call.common_name
        self.reply, self.reply_long, self.send = call.reply, call.reply_long, call.send
        self.finish, self.fail = call.finish, call.fail

    @property
    def cancelled(self) -> bool:
        return self._call.cancelled

    @property
    def on_cancel(self) -> Callable[[], None] | None:
        return self._call.on_cancel

    @on_cancel.setter
    def on_cancel(self, callback: Callable[[], None] | None) -> None:
        self._call.on_cancel = callback

    @property
    def on_writable(self) -> Callable[[], None] | None:
        return self._call.on_writable

    @on_writable.setter
    def on_writable(self, callback: Callable[[], None] | None) -> None:
        self._call.on_writable = callback
