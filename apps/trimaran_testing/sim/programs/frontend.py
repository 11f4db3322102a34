"""The real gRPC frontend of a simulated node, on simulated sockets."""

from __future__ import annotations

import socket
from functools import partial
from selectors import DefaultSelector
from typing import TYPE_CHECKING, Any, Final, cast

import prometheus_client  # noqa: F401 - otherwise the frontend imports it on a thread

from trimaran.hooks.frontend import Served
from trimaran_etcd.frontend import EtcdFrontend
from trimaran_etcd.listeners import Listener
from trimaran_etcd.poll import Poll
from trimaran_testing.sim.programs.sockets import ListeningSocket, SimulatedSelector

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

#: What the frontend logs when it has caught an exception.
FAILURE_EVENTS: Final = ("connection_failed", "call_handler_failed", "call_cancel_failed")


def open_real_frontend(host: Host, served: Served) -> EtcdFrontend:
    process = host.process
    host.listener = ListeningSocket(process, partial(host.guard.passing, "reply"))

    def make_poll(*args: Any, **options: Any) -> Poll:
        """No virtual time passes during a round."""
        options.update(clock=float, selector=cast(DefaultSelector, SimulatedSelector(process)))
        return Poll(*args, **options)

    listener = Listener(f"http://{host.address}:2379", cast(socket.socket, host.listener))
    return EtcdFrontend(served, [listener], make_poll=make_poll)
