"""The permissions that a request needs. The stored roles, authorizer plugins and apply all work from these.

Pure. The table in services.py assigns one of the functions here to each RPC.
Source: etcd server/etcdserver/apply/auth.go and api/v3rpc/ (behaviour; nested transactions and their leases as of 3.6.9,
CVE-2026-33343 and CVE-2026-33413).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from trimaran.api import messages as pb
from trimaran.api.expiring_put import ExpiringPutFields
from trimaran.api.keyrange import KeyRange
from trimaran.api.policy import Action, Put, Verb
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields
from trimaran.api.transaction import Operation, TxnFields, is_readonly, is_serializable

READ: Final = Verb.READ
WRITE: Final = Verb.WRITE
WATCH: Final = Verb.WATCH
CALL: Final = Verb.CALL
ADMIN: Final = Verb.ADMIN
#: Makes a NamedTuple in a third of the time that its class takes.
new_tuple: Final[Any] = tuple.__new__
GRANT_ACTION: Final = Action(CALL, "/etcdserverpb.Lease/LeaseGrant")
KeyLists = Callable[[], Iterable[Sequence[bytes]]]


class Needs:
    """Collects what one request does.

    Attributes:
        leases: those that it attaches keys to, renews or revokes. The caller must be allowed to write all their keys.
        expiring: the request, if it is a put with a TTL. The first action is then GRANT_ACTION.
        listed_keys: gives sorted lists of keys that it reveals. The caller must be allowed to read them.
        needs_user: the stored roles allow it only to an existing user, whatever its actions are.
        is_local: this member's state decides, unless the token is newer. Otherwise it catches up before any denial.
        own_user, own_role: it is an admin call, unless the caller is this user or has this role (`identify`).
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.actions: list[Action] = []
        self.leases: dict[int, None] | None = None
        self.expiring: ExpiringPutFields | None = None
        self.listed_keys: KeyLists | None = None
        self.is_write = False
        self.is_local = False
        self.needs_user = False
        self.revokes = False
        self.own_user = ""
        self.own_role = ""
        self._puts: list[PutFields] = []
        self._deletes: list[KeyRange] | None = None

    def add(self, verb: Verb, key: bytes = b"", range_end: bytes = b"") -> None:
        self.actions.append(new_tuple(Action, (verb, self.path, key, range_end)))
        if verb is WRITE or verb is ADMIN:
            self.is_write = True

    def add_lease(self, lease: int) -> None:
        if self.leases is None:
            self.leases = {}
        self.leases[lease] = None

    def add_operation(self, op: Operation) -> None:
        """Both branches of a transaction count, and its comparisons, which reveal as much as a read."""
        if isinstance(op, PutFields):
            self.add(WRITE, op.key)
            self._puts.append(op)
            if op.prev_kv:
                self.add(READ, op.key)
            if op.lease:
                self.add_lease(op.lease)
        elif isinstance(op, RangeFields):
            self.add(READ, op.key, op.range_end)
        elif isinstance(op, TxnFields):
            for compare in op.compare:
                self.add(READ, compare.key, compare.range_end)
            for each in op.success + op.failure:
                self.add_operation(each)
        elif op is not None:
            self.add(WRITE, op.key, op.range_end)
            if self._deletes is None:
                self._deletes = []
            self._deletes.append(new_tuple(KeyRange, (op.key, op.range_end)))
            if op.prev_kv:
                self.add(READ, op.key, op.range_end)

    def add_expiring(self, request: ExpiringPutFields) -> None:
        """The actions are those of the requests that have the same effect on etcd. The new lease has no keys to check."""
        self.path = "/etcdserverpb.KV/Txn" if request.if_missing else "/etcdserverpb.KV/Put"
        self.expiring, self.needs_user = request, True
        self.actions.append(GRANT_ACTION)
        self.add(WRITE, request.put.key)
        self._puts.append(request.put)
        if request.if_missing or request.put.prev_kv:
            self.add(READ, request.put.key)

    def identify(self, user: str, has_own_role: bool) -> None:
        """Set the action of a request with `own_user` or `own_role`, now that its caller is known."""
        self.actions, self.is_write = [], False
        self.add(CALL if has_own_role or (bool(user) and user == self.own_user) else ADMIN)

    def puts(self) -> Sequence[Put]:
        return [new_tuple(Put, (op.key, None if op.ignore_value else op.value, op.lease)) for op in self._puts]

    def deletes(self) -> Sequence[KeyRange]:
        return [] if self._deletes is None else self._deletes


def nothing(_needs: Needs, _request: Any) -> None:
    """No authorizer is asked."""


def call(needs: Needs, _request: Any) -> None:
    needs.add(CALL)


def user_call(needs: Needs, _request: Any) -> None:
    needs.add(CALL)
    needs.needs_user = True


def admin(needs: Needs, _request: Any) -> None:
    needs.add(ADMIN)


def write(needs: Needs, request: Operation) -> None:
    needs.add_operation(request)


def expiring_put(needs: Needs, request: ExpiringPutFields) -> None:
    needs.add_expiring(request)


def read(needs: Needs, request: RangeFields) -> None:
    needs.add_operation(request)
    needs.is_local = request.serializable


def transaction(needs: Needs, request: TxnFields) -> None:
    needs.add_operation(request)
    needs.is_local = is_readonly(request) and is_serializable(request)
    if not needs.actions:  # it reveals only the revision
        needs.add(CALL)


def watch(needs: Needs, request: pb.WatchRequest) -> None:
    if request.HasField("create_request"):
        needs.add(WATCH, request.create_request.key or b"\0", request.create_request.range_end)


def grant(needs: Needs, request: pb.LeaseGrantRequest) -> None:
    user_call(needs, request)
    needs.is_write = True


def renewal(needs: Needs, lease: int) -> None:
    user_call(needs, lease)
    needs.add_lease(lease)


def revocation(needs: Needs, request: pb.LeaseRevokeRequest) -> None:
    renewal(needs, request.ID)
    needs.is_write = needs.revokes = True


def alarm(needs: Needs, request: pb.AlarmRequest) -> None:
    needs.add(CALL if request.action == pb.AlarmRequest.GET else ADMIN)
    needs.needs_user = True


def login(needs: Needs, _request: Any) -> None:
    """Logging in or out. No authorizer is asked, but observers record it."""
    needs.is_write = True


def user_get(needs: Needs, request: pb.AuthUserGetRequest) -> None:
    needs.add(ADMIN)
    needs.own_user = request.name


def role_get(needs: Needs, request: pb.AuthRoleGetRequest) -> None:
    needs.add(ADMIN)
    needs.own_role = request.role
