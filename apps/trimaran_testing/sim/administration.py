"""An operator who manages users and roles, inspects the cluster, and makes mistakes. Each response is checked.

No request changes a key or the voters, and the users and roles are the procedure's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran.api.services import RPCS
from trimaran.state.version import VERSIONS
from trimaran_testing.sim.access import APP, ROOT, SIGNED_OUT
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.callbacks import CHECKED_PREFIX, DENIED_KEY, REJECTED_KEY, VALUE_BYTES_MAX
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

RESPONSES: Final = "expected response"
#: A fault may explain an error with one of these codes.
_FAULT_CODES: Final = (
    StatusCode.UNAVAILABLE,
    StatusCode.DEADLINE_EXCEEDED,
    StatusCode.RESOURCE_EXHAUSTED,
    StatusCode.DATA_LOSS,
)
#: No member, lease or revision has this number, and no client writes this key.
_UNKNOWN, _ABSENT_KEY = 1 << 40, b"absent"


class _Step(NamedTuple):
    """`expected` is an error, or a check of the response. With None, any outcome is right."""

    rpc: str
    request: Any
    expected: type[ApiError] | Callable[[Any], object] | None = lambda _response: True
    user: str = ROOT


class Administration:
    """Makes the requests of the procedure in the fault's `detail` in order, at one member.

    It gives up at the first error that a fault may explain, because that leaves the state unknown.
    """

    def __init__(self, world: World, fault: Fault) -> None:
        self._world = world
        self._fault = fault
        self._begin()

    def _begin(self) -> None:
        world, fault = self._world, self._fault
        self._host = host = world.host_at(fault.members[0])
        if host.in_service and host.member.has_leader and not host.member.is_learner:
            self._steps = PROCEDURES[fault.detail](host, Random(f"administration {world.plan.seed} {fault.number}"))
            self._next()
        elif not world.draining:
            world.loop.after(SECOND_US, self._begin)

    def _next(self) -> None:
        if step := next(self._steps, None):
            self._send(step, attempts=3)
        else:
            self._world.trace("has completed the procedure", self._host, self._fault.detail)

    def _send(self, step: _Step, attempts: int) -> None:
        path = step.rpc if step.rpc.startswith("/") else f"/etcdserverpb.{step.rpc}"
        expected = step.expected

        def wrong(outcome: object) -> Violation:
            return Violation(RESPONSES, f"{self._host} responds to {path}\n{step.request}with {outcome!r}")

        def responded(data: bytes) -> None:
            response = RPCS[path].response.FromString(data)
            if isinstance(expected, type) or (expected is not None and not expected(response)):
                raise wrong(response)

        def ended(error: ApiError) -> None:
            if error.code in _FAULT_CODES or isinstance(error, errors.NotSupportedForLearner):
                self._world.trace(f"gives up at {path}:", self._host, error)
            elif (
                error.code == StatusCode.OK
                or expected is None
                or (isinstance(expected, type) and isinstance(error, expected))
            ):
                self._next()
            elif isinstance(error, SIGNED_OUT):
                if attempts > 1:
                    self._world.loop.after(SECOND_US // 4, self._send, step, attempts - 1)
            else:
                raise wrong(error)

        if not self._world.draining:
            SimCall(self._host, path, responded, ended, step.user).send_request(step.request.SerializeToString())


def _users(_host: Host, random: Random) -> Iterator[_Step]:
    name = f"guest{random.getrandbits(32)}"
    user, role = pb.AuthUserGetRequest(name=name), pb.AuthRoleGetRequest(role=name)
    grant, revoke = (
        pb.AuthUserGrantRoleRequest(user=name, role=name),
        pb.AuthUserRevokeRoleRequest(name=name, role=name),
    )
    forbid = pb.AuthRoleRevokePermissionRequest(role=name, key=b"g", range_end=b"h")

    def permit(kind: Any, end: bytes = b"h") -> Any:
        return pb.AuthRoleGrantPermissionRequest(name=name, perm=pb.Permission(permType=kind, key=b"g", range_end=end))

    yield _Step("Auth/UserGet", user, errors.UserNotFound)
    yield _Step("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password=name))
    yield _Step("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password=name), errors.UserAlreadyExist)
    yield _Step("Auth/UserGrantRole", grant, errors.RoleNotFound)
    yield _Step("Auth/RoleAdd", pb.AuthRoleAddRequest(name=""), errors.RoleEmpty)
    yield _Step("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name))
    yield _Step("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name), errors.RoleAlreadyExist)
    yield _Step("Auth/UserRevokeRole", revoke, errors.RoleNotGranted)
    yield from [_Step("Auth/UserGrantRole", grant)] * 2
    yield _Step("Auth/UserGet", user, lambda response: response.roles == [name])
    yield _Step("Auth/RoleGrantPermission", permit(pb.Permission.READ, b"a"), errors.InvalidAuthMgmt)
    yield _Step("Auth/RoleGrantPermission", permit(pb.Permission.READ))
    yield _Step("Auth/RoleGrantPermission", permit(pb.Permission.WRITE))
    yield _Step("Auth/RoleGet", role, lambda response: response.perm == [permit(pb.Permission.WRITE).perm])
    yield _Step("Auth/RoleRevokePermission", forbid)
    yield _Step("Auth/RoleRevokePermission", forbid, errors.PermissionNotGranted)
    yield _Step("Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name=name, password=name[::-1]))
    yield _Step("Auth/UserList", pb.AuthUserListRequest(), lambda response: name in response.users)
    if random.random() < 0.5:
        yield _Step("Auth/UserRevokeRole", revoke)
    yield _Step("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=name))
    yield _Step("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=name), errors.RoleNotFound)
    yield _Step("Auth/UserGet", user, lambda response: not response.roles)
    yield _Step("Auth/RoleList", pb.AuthRoleListRequest(), lambda response: name not in response.roles)
    yield _Step("Auth/UserDelete", pb.AuthUserDeleteRequest(name=name))
    yield _Step("Auth/UserDelete", pb.AuthUserDeleteRequest(name=name), errors.UserNotFound)
    yield _Step("Auth/AuthStatus", pb.AuthStatusRequest(), lambda response: response.authRevision > 1)


def _inspection(host: Host, random: Random) -> Iterator[_Step]:
    revision = host.member.store.revision
    for is_linearizable in (False, True):
        yield _Step(
            "Cluster/MemberList", pb.MemberListRequest(linearizable=is_linearizable), lambda found: found.members
        )
    yield _Step("Maintenance/Status", pb.StatusRequest(), lambda found: found.raftAppliedIndex <= found.raftIndex)
    yield _Step("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.GET))
    yield _Step("Maintenance/Hash", pb.HashRequest())
    yield _Step("Lease/LeaseLeases", pb.LeaseLeasesRequest())
    for lease in [each.id for each in host.member.machine.lessor.all()][:2]:
        yield _Step("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
    yield _Step("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=_UNKNOWN), lambda found: found.TTL == -1)
    second = host.member.host.unix_time_s() - random.randrange(10) if host.running else 0
    yield _Step(
        "/trimaran.History/Times", pb.TimesRequest(second=max(0, second)), None
    )  # wrong clocks make it ambiguous
    times = pb.TimesRequest(revisions=[1, revision, _UNKNOWN])
    yield _Step("/trimaran.History/Times", times, lambda found: len(found.seconds) == 3 and not found.seconds[2])
    if not host.world.is_shared:
        urls = [host.world.peer_url(host.address)]
        yield _Step("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=_UNKNOWN, peerURLs=urls), errors.MemberNotFound)
        yield _Step("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=host.id, peerURLs=urls), None)
        yield _Step("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=_UNKNOWN), errors.MemberNotFound)
        yield _Step("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=_UNKNOWN), errors.MemberNotFound)
        yield _Step("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=["no scheme"]), errors.MemberBadURLs)
    yield _Step("Maintenance/Downgrade", pb.DowngradeRequest(version="x"), errors.WrongDowngradeVersionFormat)
    yield _Step("Maintenance/Downgrade", pb.DowngradeRequest(version="1.0"), errors.InvalidDowngradeTargetVersion)
    yield _Step(
        "Maintenance/Downgrade", pb.DowngradeRequest(version=str(VERSIONS[0])), errors.InvalidDowngradeTargetVersion
    )
    yield _Step("Maintenance/Downgrade", pb.DowngradeRequest(action=pb.DowngradeRequest.CANCEL))


def _mistakes(host: Host, random: Random) -> Iterator[_Step]:
    key, end = _ABSENT_KEY, _ABSENT_KEY + b"0"
    put, read = pb.RequestOp(request_put=pb.PutRequest(key=key)), pb.RequestOp(request_range=pb.RangeRequest(key=key))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))
    nested = pb.RequestOp(request_txn=pb.TxnRequest(success=[put], failure=[delete]))
    future = pb.RangeRequest(key=key, range_end=end, revision=_UNKNOWN)
    unleased = pb.PutRequest(key=key, lease=_UNKNOWN)
    mistakes: list[tuple[str, Any, type[ApiError]]] = [
        ("KV/Range", pb.RangeRequest(), errors.EmptyKey),
        ("KV/Range", future, errors.FutureRev),
        ("KV/RangeStream", future, errors.FutureRev),
        ("KV/RangeStream", pb.RangeRequest(key=key, sort_order=pb.RangeRequest.DESCEND), errors.RangeStreamSorted),
        ("KV/RangeStream", pb.RangeRequest(key=key, min_mod_revision=1), errors.RangeStreamFiltered),
        ("KV/Put", pb.PutRequest(), errors.EmptyKey),
        ("KV/Put", pb.PutRequest(key=key, value=b"v", ignore_value=True), errors.ValueProvided),
        ("KV/Put", pb.PutRequest(key=key, lease=1, ignore_lease=True), errors.LeaseProvided),
        ("KV/Put", pb.PutRequest(key=key, ignore_value=True), errors.KeyNotFound),
        ("KV/Put", pb.PutRequest(key=key, ignore_lease=True), errors.KeyNotFound),
        ("KV/Put", unleased, errors.LeaseNotFound),
        ("KV/DeleteRange", pb.DeleteRangeRequest(), errors.EmptyKey),
        ("KV/Txn", pb.TxnRequest(compare=[pb.Compare()]), errors.EmptyKey),
        ("KV/Txn", pb.TxnRequest(success=[read] * 129), errors.TooManyOps),
        ("KV/Txn", pb.TxnRequest(success=[put, put]), errors.DuplicateKey),
        ("KV/Txn", pb.TxnRequest(success=[delete, delete, put]), errors.DuplicateKey),
        ("KV/Txn", pb.TxnRequest(failure=[nested, nested]), errors.DuplicateKey),
        ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=unleased)]), errors.LeaseNotFound),
        ("KV/Txn", pb.TxnRequest(success=[put, pb.RequestOp(request_range=future)]), errors.FutureRev),
        ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=future)]), errors.FutureRev),
        ("KV/Compact", pb.CompactionRequest(revision=_UNKNOWN, physical=True), errors.FutureRev),
        ("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=_UNKNOWN), errors.LeaseTTLTooLarge),
        ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=_UNKNOWN), errors.LeaseNotFound),
    ]
    if host.world.weather.has_limits:
        too_long = pb.PutRequest(key=CHECKED_PREFIX.encode(), value=bytes(VALUE_BYTES_MAX + 1))
        mistakes += [("KV/Put", too_long, ApiError), ("KV/Put", pb.PutRequest(key=REJECTED_KEY), ApiError)]
        if host.world.plan.features.policy:
            mistakes.append(("KV/Put", pb.PutRequest(key=DENIED_KEY), ApiError))
    for rpc, request, error in random.sample(mistakes, len(mistakes)):
        yield _Step(rpc, request, error, ROOT if rpc == "KV/Compact" else APP)


PROCEDURES: Final[dict[str, Callable[[Host, Random], Iterator[_Step]]]] = {
    "users": _users,
    "inspection": _inspection,
    "mistakes": _mistakes,
}
