"""Access control in a run: sets up users, keeps the clients signed in, and checks that denials and the audit log hold.

The clients are the user `app`, who may write every key except the forbidden one. Administrators are `root`.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

APP, ROOT = "app", "root"
PUT: Final = "/etcdserverpb.KV/Put"
_AUTH: Final = "/etcdserverpb.Auth/"
PASSWORD: Final = "simulated"  # noqa: S105 - of no real system
_FORBIDDEN: Final = b"x"
_POLICY: Final = """
[roles.app]
users = ["app"]
allow = [{ prefix = "k", access = "readwrite" }]

[roles.everyone]
authenticated = true
anonymous = true
deny = [{ prefix = "x", access = "write" }]

[roles.setup]
users = ["root", "task:backup"]
anonymous = true
admin = true
"""
#: The errors of a step of the setup that an earlier attempt has completed.
_ALREADY_DONE: Final = (errors.UserAlreadyExist, errors.RoleAlreadyExist)
SIGNED_OUT: Final = (errors.UserEmpty, errors.InvalidAuthToken, errors.AuthOldRevision, errors.PermissionDenied)


def _setup() -> list[tuple[str, Any]]:
    def grant(kind: Any, key: bytes, end: bytes) -> tuple[str, Any]:
        permission = pb.Permission(permType=kind, key=key, range_end=end)
        return "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=APP, perm=permission)

    steps: list[tuple[str, Any]] = []
    for name in (ROOT, APP):
        steps.append(("UserAdd", pb.AuthUserAddRequest(name=name, password=PASSWORD)))
        steps.append(("RoleAdd", pb.AuthRoleAddRequest(name=name)))
        steps.append(("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name)))
    steps += [grant(pb.Permission.READ, b"\0", b"\0"), grant(pb.Permission.WRITE, b"a", _FORBIDDEN)]
    return [*steps, ("AuthEnable", pb.AuthEnableRequest())]


def policy(*, auth: bool) -> str:
    """With auth, the stored roles allow what the policy leaves open, and anonymous callers may only set them up."""
    return _POLICY if auth else _POLICY + 'allow = [{ prefix = "", access = "readwrite" }]\n'


def audit_file(host: Host, life: int | None = None) -> Path:
    """Each life has its own, because a crash may lose the last records."""
    return host.folder / f"audit{host.life if life is None else life}.log"


class Access:
    """Attributes: `acknowledged` counts the successful Puts by member's slot and life."""

    def __init__(self, world: World) -> None:
        self.acknowledged: Counter[tuple[int, int]] = Counter()
        self._world = world
        self._features = world.plan.features
        self._random = Random(f"access {world.plan.seed}")
        self._steps = _setup() if self._features.auth else []
        self._tokens: dict[str, str] = {}
        self._signed_in_us: dict[str, int] = {}
        self._is_enabled = False

    def start(self) -> None:
        if self._features.auth or self._features.policy:
            self._continue_setup()
            self._trespass()

    def metadata(self, user: str) -> Mapping[str, str]:
        return {"token": self._tokens[user]} if user in self._tokens else {}

    def refused(self, host: Host, user: str, error: ApiError) -> None:
        """Sign in again if the error calls for it, as client libraries do."""
        now_us = self._world.loop.now_us
        is_due = now_us >= self._signed_in_us.get(user, 0) + SECOND_US // 5
        if self._features.auth and isinstance(error, SIGNED_OUT) and is_due:
            self._signed_in_us[user] = now_us

            def signed_in(message: bytes) -> None:
                self._tokens[user] = pb.AuthenticateResponse.FromString(message).token

            request = pb.AuthenticateRequest(name=user, password=PASSWORD)
            self._call(host, _AUTH + "Authenticate", request, "", signed_in)

    def _call(
        self,
        host: Host,
        path: str,
        request: Any,
        user: str,
        answered: Callable[[bytes], None],
        failed: Callable[[ApiError], None] = lambda _: None,
    ) -> None:
        SimCall(host, path, answered, failed, user).send_request(request.SerializeToString())

    def _continue_setup(self) -> None:
        """Repeats each step until it is acknowledged."""
        if not self._steps or self._world.draining:
            return
        name, request = step = self._steps[0]

        def done(_message: bytes = b"") -> None:
            if self._steps and self._steps[0] is step:
                del self._steps[0]
                self._world.trace("has completed", None, name)
                self._is_enabled = not self._steps
                self._continue_setup()

        def retry() -> None:
            if self._steps and self._steps[0] is step:
                self._continue_setup()

        def failed(error: ApiError) -> None:
            if isinstance(error, _ALREADY_DONE):
                done()

        self._call(self._world.any_host(self._random), _AUTH + name, request, ROOT, done, failed)
        self._world.loop.after(SECOND_US // 2, retry)

    def _trespass(self) -> None:
        """Regularly try something that must be denied, also at members that are behind."""
        world, random = self._world, self._random
        if world.draining:
            return
        world.loop.after(random.randrange(SECOND_US), self._trespass)
        host = world.host_behind() if random.random() < 0.5 else world.any_host(random)

        def allowed(_message: bytes) -> None:
            raise Violation("access control", f"{host} has allowed a request that it must deny")

        if self._is_enabled and random.random() < 0.5:
            self._call(host, "/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k0"), "", allowed)
        elif self._is_enabled or self._features.policy:
            self._call(host, PUT, pb.PutRequest(key=_FORBIDDEN), APP, allowed)

    def check_setup(self) -> None:
        if self._steps:
            raise Violation("liveness", f"{self._steps[0][0]} has not succeeded after a long time without faults")

    def check_audit(self, host: Host) -> None:
        """After an idle period: each acknowledged Put has a record. Only with `audit_first` does that survive a crash."""
        if not self._features.audit:
            return
        for (slot, life), acknowledged in self.acknowledged.items():
            if slot == host.slot and (life == host.life or self._features.audit_first):
                records = map(json.loads, audit_file(host, life).read_text(encoding="ascii").splitlines())
                recorded = sum(each["outcome"] == "ok" and each["rpc"] == PUT for each in records)
                if recorded < acknowledged:
                    raise Violation("audit", f"{host} has acknowledged {acknowledged} Puts, and recorded {recorded}")
