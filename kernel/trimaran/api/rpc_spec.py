"""One row of the table of RPCs (services.py): all that the request pipeline, frontends and clients know about an RPC."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError

from trimaran.api import needs as rules
from trimaran.api.call import Access, OnLearners
from trimaran.api.errors import bad_message
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran.api.needs import Needs


class RequestLimits(Protocol):
    """The settings that validation depends on."""

    @property
    def max_txn_ops(self) -> int: ...

    @property
    def peer_schemes(self) -> Container[str]: ...


Describe = Callable[[Needs, Any], None]
_DEFAULT_NEEDS: Final[dict[Access, Describe]] = {
    Access.OPEN: rules.nothing,
    Access.ANYBODY: rules.call,
    Access.SERVICE: rules.call,
    Access.USER: rules.user_call,
    Access.ROOT: rules.admin,
}


class RpcSpec:
    """If the client sends a stream, `parse`, `validate` and `needs` apply to each of its messages.

    Attributes:
        parse: decodes a request, or raises DecodeError.
        validate: raises ApiError for an invalid request, before it is authorized.
        access: what the stored roles require of the caller, apart from keys. It gives the default for `needs`.
        on_learners: which learners serve it, or a function that tells this from the request.
        retryable: it changes nothing, or has the same effect if it is repeated.
        is_vital: neither an admission check nor a failing observer can refuse it.
        since: the minor version of etcd 3 that introduced it.
        routes: its URL paths in the JSON API, below /v3/.
        secrets: the fields that plugins are not shown, if they get the others as `Request.details`.
    """

    def __init__(
        self,
        path: str,
        parse: Callable[[bytes], Any],
        access: Access,
        *,
        client_streaming: bool = False,
        server_streaming: bool = False,
        validate: Callable[[Any, RequestLimits], object] | None = None,
        needs: Describe | None = None,
        on_learners: OnLearners | Callable[[Any], OnLearners] = OnLearners.NONE,
        retryable: bool = False,
        is_vital: bool = False,
        since: int | None = None,
        routes: tuple[str, ...] = (),
        secrets: tuple[str, ...] | None = None,
    ) -> None:
        self.path = path
        self.parse = parse
        self.access = access
        self.client_streaming = client_streaming
        self.server_streaming = server_streaming
        self.validate = validate
        self.needs: Describe = needs or _DEFAULT_NEEDS[access]
        self.on_learners = on_learners
        self.retryable = retryable
        self.is_vital = is_vital
        self.since = since
        self.routes = routes
        self.secrets = secrets
        #: Whether a token that is sent must be valid. A service's own requests check it in any case.
        self.checks_token = access is not Access.OPEN and access is not Access.SERVICE
        #: Whether the kernel serves it. Other RPCs may have effects that their needs do not show.
        self.is_builtin = path.startswith("/etcdserverpb.") or path == EXPIRING_PUT
        self.has_keys = self.needs in (rules.read, rules.write, rules.transaction, rules.expiring_put)

    @property
    def may_need_admin(self) -> bool:
        return self.access is Access.ROOT or self.needs is rules.alarm

    def decode(self, data: bytes) -> Any:
        """Raises ApiError for malformed bytes (INTERNAL, as gRPC servers do)."""
        try:
            return self.parse(data)
        except DecodeError as error:
            raise bad_message(str(error)) from error

    def describe(self, request: Any) -> Needs:
        found = Needs(self.path)
        self.needs(found, request)
        return found

    def only_reads(self, data: bytes) -> bool:
        """Whether this request has no effect, and is not an admin call. May raise ApiError if it is malformed."""
        return self.is_builtin and (self.needs is rules.read or not self.describe(self.decode(data)).is_write)

    def learners_for(self, request: Any) -> OnLearners:
        served_on = self.on_learners
        return served_on if isinstance(served_on, OnLearners) else served_on(request)
