"""gRPC over HTTP/2: reads the headers of requests, and makes the header bytes of responses.

Pure. Knows no stream and no socket. Error texts are grpc-go's, because etcd's clients know them.
Source: grpc/grpc doc/PROTOCOL-HTTP2.md; grpc-go internal/transport/http2_server.go, server.go, rpc_util.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from trimaran.api import errors
from trimaran.api.advice import ADVICE_FIELD, AdvisedText
from trimaran.api.call import Method
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.gotext import quote
from trimaran_etcd.gateway.origins import Origins, is_own
from trimaran_etcd.gateway.routes import is_page
from trimaran_etcd.h2.headers import malformed
from trimaran_etcd.metrics.calls import CallMetrics, MethodMetrics
from trimaran_h2.headers import Fields, list_bytes, literal

CONTENT_TYPE: Final = "application/grpc"
#: A longer deadline counts as none. Far below the limit for exact seconds in a float.
TIMEOUT_MAX_S: Final = 365 * 24 * 3600.0
#: A stream counts as one more for each of these in its header list, which is kept while the stream is open.
HEAVY_BYTES: Final = 1024

_TIMEOUT_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_STATUS_200: Final = b"\x88"


#: ":status: 200, content-type: application/grpc", and "grpc-status: 0". Valid on every connection, as no table is used.
RESPONSE_BLOCK: Final = _STATUS_200 + literal(b"content-type", CONTENT_TYPE.encode())
OK_BLOCK: Final = literal(b"grpc-status", b"0")


@dataclass(frozen=True, slots=True)
class Refusal:
    """A response that depends only on the headers, sent immediately."""

    http_status: int
    error: ApiError


class WebHead(NamedTuple):
    """A request that is not gRPC, and whose path belongs to the gateway."""

    method: str


@dataclass(frozen=True, slots=True)
class RequestHead:
    """The parsed headers of a request. Shared by all requests with the same headers; never changed.

    Exactly one of `method`, `refusal`, `malformed` and `web` is set and decides how to handle the request.
    `content_length` is -1 if unknown.
    """

    path: str
    metadata: Mapping[str, str]
    method: Method | None = None
    refusal: Refusal | None = None
    malformed: str = ""
    gzip: bool = False
    content_length: int = -1
    #: How many additional streams a stream with these headers counts as: see HEAVY_BYTES.
    units: int = 0
    #: Set for a request of the gateway; then the three fields above are empty.
    web: WebHead | None = None
    #: The counters for calls with these headers; set whenever `method` is.
    counts: MethodMetrics | None = None


class MalformedTimeout(ValueError):
    """An invalid `grpc-timeout`."""


def head_parser(
    methods: Mapping[str, Method],
    pages: Collection[str] = (),
    own: Mapping[str, Method] | None = None,
    metrics: CallMetrics | None = None,
    origins: Origins | None = None,
) -> Callable[[Fields], RequestHead]:
    """Makes the function that turns request headers into a RequestHead, for a table of methods and the paths of pages.

    `own` is the table for calls by scripts of these pages, which may send anything that other clients may; None for the
    same table.
    """
    own = methods if own is None else own
    metrics = metrics or CallMetrics()
    allowed = origins or Origins()
    services = frozenset(path[1:].rpartition("/")[0] for path in methods)

    def parse(fields: Fields) -> RequestHead:
        problem = malformed(fields)
        pseudo: dict[str, str] = {}
        metadata: dict[str, str] = {}
        for raw_name, raw_value in fields:
            name, value = raw_name.decode("latin-1"), raw_value.decode("latin-1")
            if name.startswith(":"):
                pseudo[name] = value
            elif name in metadata:
                metadata[name] += "," + value
            else:
                metadata[name] = value
        path = pseudo.get(":path", "")
        if not problem and not metadata.get("content-length", "0").isdecimal():
            problem = "content-length"
        if problem:
            return RequestHead(path, metadata, malformed=problem)
        if not metadata.get("content-type", "").startswith(CONTENT_TYPE) and (
            is_page(path) or path.partition("?")[0] in pages
        ):
            metadata.setdefault("host", pseudo.get(":authority", ""))
            length = int(metadata.get("content-length", "-1"))
            units = list_bytes(fields) // HEAVY_BYTES
            return RequestHead(path, metadata, content_length=length, units=units, web=WebHead(pseudo[":method"]))
        host = pseudo.get(":authority") or metadata.get("host", "")
        # A script can make a gRPC call too, over TLS or through a proxy.
        if "origin" in metadata and (reason := allowed.refusal(metadata, host)):
            return RequestHead(path, metadata, refusal=Refusal(403, StatusError(StatusCode.PERMISSION_DENIED, reason)))
        offered = own if is_own(metadata, host) else methods
        refusal = _refusal(fields, pseudo, metadata) or _unimplemented(path, metadata, offered, services)
        if refusal is not None:
            return RequestHead(path, metadata, refusal=refusal)
        return RequestHead(
            path,
            metadata,
            method=offered[path],
            gzip=metadata.get("grpc-encoding") == "gzip",
            content_length=int(metadata.get("content-length", "-1")),
            units=list_bytes(fields) // HEAVY_BYTES,
            counts=metrics.of(offered[path], metadata),
        )

    return parse


def _refusal(fields: Fields, pseudo: Mapping[str, str], metadata: Mapping[str, str]) -> Refusal | None:
    hosts = sum(name == b"host" for name, _ in fields)
    if hosts > 1:
        authorities = int(":authority" in pseudo)
        text = (
            f"num values of :authority: {authorities}, num values of host: {hosts}, "
            "both must only have 1 value as per HTTP/2 spec"
        )
        return Refusal(400, StatusError(StatusCode.INTERNAL, text))
    content_type = metadata.get("content-type", "")
    if content_type != CONTENT_TYPE and not content_type.startswith((CONTENT_TYPE + "+", CONTENT_TYPE + ";")):
        text = f"invalid gRPC request content-type {_quoted(content_type)}"
        return Refusal(415, StatusError(StatusCode.INVALID_ARGUMENT, text))
    if pseudo[":method"] != "POST":
        text = f"Received a HEADERS frame with :method {_quoted(pseudo[':method'])} which should be POST"
        return Refusal(405, StatusError(StatusCode.INTERNAL, text))
    return None


def _unimplemented(
    path: str, metadata: Mapping[str, str], methods: Mapping[str, Method], services: frozenset[str]
) -> Refusal | None:
    service, slash, method = path[1:].rpartition("/")
    if not path.startswith("/") or not slash:
        return Refusal(200, errors.malformed_method(path))
    if path not in methods:
        known = service in services
        return Refusal(200, errors.unknown_method(method, service) if known else errors.unknown_service(service))
    encoding = metadata.get("grpc-encoding", "identity")
    if encoding not in ("identity", "gzip", ""):
        return Refusal(200, errors.unknown_compression(encoding))
    return None


def _quoted(text: str) -> str:
    """Quote a header value, whose bytes may be invalid UTF-8."""
    return quote(text.encode("latin-1"))


def timeout_s(text: str) -> float:
    """Seconds of a `grpc-timeout`; infinity above TIMEOUT_MAX_S. Raises MalformedTimeout with grpc-go's text."""
    if len(text) < 2:
        raise MalformedTimeout(f"transport: timeout string is too short: {quote(text)}")
    if len(text) > 9:
        raise MalformedTimeout(f"transport: timeout string is too long: {quote(text)}")
    unit = _TIMEOUT_UNITS.get(text[-1])
    if unit is None:
        raise MalformedTimeout(f"transport: timeout unit is not recognized: {quote(text)}")
    digits = text[:-1]
    if not (digits.isascii() and digits.isdigit()):
        raise MalformedTimeout(f"strconv.ParseUint: parsing {quote(digits)}: invalid syntax")
    seconds = int(digits) * unit
    return seconds if seconds < TIMEOUT_MAX_S else float("inf")


def percent_encoded(text: str) -> bytes:
    """Encode a `grpc-message`: printable ASCII except '%' unchanged, every other byte of the UTF-8 text as %XX."""
    raw = text.encode("utf-8", "replace")
    return b"".join(bytes((octet,)) if 0x20 <= octet <= 0x7E and octet != 0x25 else b"%%%02X" % octet for octet in raw)


def status_block(code: int, text: str) -> bytes:
    """The trailers after a response."""
    block = literal(b"grpc-status", str(int(code)).encode())
    if isinstance(text, AdvisedText):
        block += literal(ADVICE_FIELD, percent_encoded(text.advice))
    return block + literal(b"grpc-message", percent_encoded(text)) if text else block


def trailers_only_block(code: int, text: str, http_status: int = 200) -> bytes:
    """The complete response of a call that fails before it has sent anything."""
    if http_status == 200:
        return RESPONSE_BLOCK + status_block(code, text)
    # Name index 8 of the static table is ":status". The literal is not added to a table.
    status = b"\x08\x03" + str(http_status).encode()
    return status + RESPONSE_BLOCK[len(_STATUS_200) :] + status_block(code, text)
