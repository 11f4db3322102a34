"""Links encrypted and authenticated by the keys in the members' peer URLs: `nacl://KEY@host:port`.

Owns which members are accepted: those with the secret key for a public key that is in a current member's peer URL. So
adding a member makes its key valid, removing the member also ends its existing links, and a member with two URLs can
have two keys. A key in the list of revoked.py is never accepted.
Source: docs/peer-transports.md.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

import trio

from trimaran.hooks.transport import Link, LinkError, Transport, TransportError, TransportOptions
from trimaran_nacl.handshake import RESPONSE_BYTES, Accepting, Dialing
from trimaran_nacl.keys import FILE_NAME, SCHEME, check_own, is_known, key_in, members_with, read_key
from trimaran_nacl.noise import CipherState, NoiseError
from trimaran_nacl.records import Opener, RecordKind, Sealer
from trimaran_nacl.revoked import RevokedKeys
from trimaran_nacl.stream import SecureStream
from trimaran_support.framing import StreamLink
from trimaran_support.revocable import RevocableLinks
from trimaran_support.sockets import SocketTransport

#: The first message usually fits into one read.
_READ_BYTES = 2048


@dataclass(frozen=True, slots=True)
class NaclOptions:
    """`key_file`: the file of this member's secret key; DATA_DIR/nacl.key if empty."""

    key_file: Annotated[str, Path] = ""


def open_nacl(options: TransportOptions) -> Transport:
    chosen = options.options.key_file if isinstance(options.options, NaclOptions) else ""
    path = Path(chosen) if chosen else options.data_dir / FILE_NAME
    static = read_key(path)
    check_own(path, static.public, options.listen_urls, options.own_urls)
    revoked, links = RevokedKeys(path.parent, options.log), RevocableLinks(options.log)

    async def dialed(stream: trio.SocketStream, url: str, greeting: bytes) -> Link:
        remote_static = _key_to_dial(url)
        links.add(stream, url, partial(revoked.refusal, remote_static))
        handshake = Dialing(static, remote_static, greeting)
        await stream.send_all(handshake.flight)
        response = await _read_response(stream, url, options, static.public)
        try:
            sending, receiving = handshake.finish(response[:RESPONSE_BYTES])
            opener = Opener(receiving, expects_hello=False)
        except NoiseError as error:
            raise LinkError(f"{url} does not have the key in its URL: {error}") from error
        sealer = Sealer(sending, trio.current_time())
        await stream.send_all(sealer.mark(RecordKind.HELLO))
        proved = members_with(remote_static, options.known())
        # A joining member dials the members given to it, and knows no others yet.
        check = _revocation(remote_static, options) if proved else _nothing_to_check
        secure = SecureStream(stream, sealer, opener, check)
        return StreamLink(secure, url, options.message_bytes_max, greeting=greeting, proved=proved)

    async def accepted(stream: trio.SocketStream, remote: str) -> Link:
        def admit(key: bytes) -> None:
            if reason := revoked.refusal(key):
                raise NoiseError(reason)
            if not members_with(key, options.known()):
                raise NoiseError(
                    f"its key {key.hex()} is in no known member's peer URL; if it is to join, add it first"
                )

        accepting = Accepting(static, admit)
        try:
            while not accepting.receive(await _read(stream, remote)):
                pass
            await stream.send_all(accepting.response)
            sealer, opener, rest = await _confirm(stream, accepting.split(), accepting.rest, remote)
        except NoiseError as error:
            raise LinkError(f"{remote}: {error}") from error
        links.add(stream, remote, partial(revoked.refusal, accepting.remote_static))
        return StreamLink(
            SecureStream(stream, sealer, opener, _revocation(accepting.remote_static, options)),
            remote,
            options.message_bytes_max,
            greeting=accepting.greeting,
            proved=members_with(accepting.remote_static, options.known()),
            received=rest,
        )

    return SocketTransport(
        options, SCHEME, dialed=dialed, accepted=accepted, before_host=f"{static.public.hex()}@", task=links.watch
    )


async def _confirm(
    stream: trio.SocketStream, ciphers: tuple[CipherState, CipherState], data: bytes, remote: str
) -> tuple[Sealer, Opener, bytes]:
    """Wait for HELLO. Only the owner of the dialing side's keys can send it, and only in this handshake.

    Also returns the messages that arrived together with it.
    """
    sending, receiving = ciphers
    opener = Opener(receiving, expects_hello=True)
    plaintext = opener.open(data)
    while not opener.greeted:
        plaintext = opener.open(await _read(stream, remote))
    return Sealer(sending, trio.current_time()), opener, plaintext


def _revocation(key: bytes, options: TransportOptions) -> Callable[[], None]:
    def check() -> None:
        if not is_known(key, options.known()):
            raise NoiseError(f"its key {key.hex()} is no longer in any known member's peer URL")

    return check


def _nothing_to_check() -> None:
    pass


def _key_to_dial(url: str) -> bytes:
    try:
        key = key_in(url)
    except TransportError as error:
        raise LinkError(str(error)) from error
    if key is None:
        raise LinkError(
            f"{url} has no key: use nacl://KEY@host:port, with the output of `trimaran key show` on that member"
        )
    return key


async def _read_response(stream: trio.SocketStream, url: str, options: TransportOptions, own: bytes) -> bytes:
    response = b""
    while len(response) < RESPONSE_BYTES:
        data = await stream.receive_some(RESPONSE_BYTES - len(response))
        if not data:
            if not is_known(own, options.known()):
                raise LinkError(
                    f"{url} closed the connection, as every member will: this member's key {own.hex()} is in no known "
                    "peer URL; put it into this member's URL, or use the key file that belongs to that URL"
                )
            raise LinkError(
                f"{url} closed the connection: it does not know this member's key (yet) or has revoked it, or "
                "its own key differs from the one in the URL; its log says which"
            )
        response += data
    return response


async def _read(stream: trio.SocketStream, remote: str) -> bytes:
    data = await stream.receive_some(_READ_BYTES)
    if not data:
        raise LinkError(f"{remote} closed the connection during the handshake")
    return bytes(data)
