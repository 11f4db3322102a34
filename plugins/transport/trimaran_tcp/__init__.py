"""trimaran_tcp: peer transports over TCP, plain (`tcp://`) and with TLS (`tls://`), and over Unix sockets (`unix://`).

tcp.py            plain
tls.py            with TLS; a separate plugin
stream.py         a TLS stream for trio
certificates.py   makes TLS contexts from PEM files, again when they change
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.transport import TransportPlugin
from trimaran_tcp.tcp import TcpOptions, open_tcp

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_transport() -> TransportPlugin:
    return TransportPlugin(
        name="tcp",
        summary="plain TCP between members: for trusted networks only",
        open=open_tcp,
        options_type=TcpOptions,
    )
