"""trimaran_nacl: members authenticate each other by public keys in their peer URLs, without certificates or a CA.

noise.py       the Noise protocol IK with libsodium; no I/O
handshake.py   the messages around it; no I/O
records.py     encrypted records, key changes and the end of a stream; no I/O
keys.py        keys in files and URLs
revoked.py     the file of revoked keys
stream.py      records over a socket
nacl.py        the transport: which members are accepted
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.transport import PeerKeys, TransportPlugin
from trimaran_nacl.keys import FILE_NAME, make_key, read_public_key, url_of
from trimaran_nacl.nacl import NaclOptions, open_nacl

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_transport() -> TransportPlugin:
    return TransportPlugin(
        name="nacl",
        summary="encrypted and authenticated by the public key in each peer URL (Noise IK); no certificates",
        open=open_nacl,
        options_type=NaclOptions,
        keys=PeerKeys(FILE_NAME, make_key, read_public_key, url_of),
    )
