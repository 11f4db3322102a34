"""The calls of a scripted test (script.py). Each has a connection of its own, is never retried, and has no deadline."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from trimaran.api.errors import ApiError
from trimaran.api.services import RPCS
from trimaran_client.remote.failures import NotSent
from trimaran_testing.sim import rpc
from trimaran_testing.sim.access import ROOT
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.clients import NOT_LISTENING

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host


class ScriptedCall:
    """A call that the script has begun.

    Attributes:
        responses: those that have arrived, decoded.
        is_over: whether the call has ended. `error`: why it has failed, if it has.
    """

    def __init__(self, host: Host, path: str, decode: Callable[[bytes], Any]) -> None:
        self.responses: list[Any] = []
        self.is_over = False
        self.error: ApiError | None = None
        self._host = host
        self._decode = decode
        self._call = SimCall(host, path, self._received, self._ended, ROOT)

    def result(self) -> Any:
        """The last response. Raises the call's error."""
        if self.error is not None:
            raise self.error
        return self.responses[-1]

    def cancel(self) -> None:
        self._call.abandon()
        self.is_over = True

    def _send(self, message: bytes) -> None:
        world = self._host.world
        world.loop.after(world.network.delay_us(), self._arrive, message)

    def _arrive(self, message: bytes) -> None:
        if not self._host.serving:
            self._ended(NotSent(self._host.name, NOT_LISTENING))
        elif RPCS[self._call.path].client_streaming:
            self._call.open(message)
        else:
            self._call.start(message)

    def _received(self, message: bytes) -> None:
        self.responses.append(self._decode(message))

    def _ended(self, error: ApiError) -> None:
        self.is_over = True
        self.error = error if error.code else None


class RpcCall(ScriptedCall):
    """Any RPC of the etcd API, by a name such as "Cluster/MemberList" or by its path. Its responses are protobuf messages."""

    def __init__(self, host: Host, name: str, request: Any, metadata: Mapping[str, str]) -> None:
        path = name if name.startswith("/") else f"/etcdserverpb.{name}"
        super().__init__(host, path, RPCS[path].response.FromString)
        self._call.metadata = {**self._call.metadata, **metadata}
        self._send(request.SerializeToString())


class RecordedCall(ScriptedCall):
    """A request that becomes part of the checked history. Its response is an `rpc.Response`."""

    def __init__(self, host: Host, request: rpc.Request, client: int) -> None:
        super().__init__(host, rpc.path(request), lambda message: rpc.decode(request, message))
        self._world = world = host.world
        self._operation = world.recorder.invoke(client, host.slot, request, world.loop.now_us)
        self._send(rpc.encode(request))

    def _received(self, message: bytes) -> None:
        super()._received(message)
        self._world.recorder.ok(self._operation, self._world.loop.now_us, *self.responses[-1])
        self.cancel()  # the member never ends the stream of a renewal

    def _ended(self, error: ApiError) -> None:
        super()._ended(error)
        self._world.recorder.failed(self._operation, self._world.loop.now_us, error)
