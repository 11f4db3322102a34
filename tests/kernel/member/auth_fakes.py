"""An auth port without plugins: passwords are stored backwards, and tokens begin with their user's name.

Work that a real member gives to a thread waits in `jobs` until `work` is called.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.kernel.member.plain import PlainCall, PlainMember, serve
from trimaran.api import messages as pb
from trimaran.api.call import Call
from trimaran.api.errors import ApiError

AUTH = "/etcdserverpb.Auth/"


@dataclass
class FakePort:
    """A token is "user@revision", and valid while it is in `given`."""

    tokens_survive: bool = True
    tokens_local: bool = False
    passwords_elsewhere: bool = False
    given: dict[str, tuple[str, int]] = field(default_factory=dict)
    jobs: list[Callable[[], None]] = field(default_factory=list)
    verified: list[bytes | None] = field(default_factory=list)
    slow: bool = False
    #: Users by common name.
    certificates: dict[str, str] = field(default_factory=dict)

    def _later(self, job: Callable[[], None]) -> None:
        if self.slow:
            self.jobs.append(job)
        else:
            job()

    def work(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            job()

    def hash(self, password: bytes, done: Callable[[bytes | ApiError], None]) -> None:
        self._later(lambda: done(password[::-1]))

    def verify(self, user: str, kept: bytes | None, password: bytes, done, _is_cancelled=None) -> None:
        """Elsewhere, each user's password is its name in capitals."""
        self.verified.append(kept)
        self._later(lambda: done(user.upper().encode() == password if kept == b"" else kept == password[::-1]))

    def issue(self, user: str, revision: int) -> str:
        token = f"{user}@{revision}"
        self.given[token] = (user, revision)
        return token

    def adopt(self, token: str, user: str, revision: int) -> None:
        self.given[token] = (user, revision)

    def resolve(self, token: str) -> tuple[str, int] | None:
        return self.given.get(token)

    def resolve_local(self, token: str) -> tuple[str, int] | None:
        return self.given.get(token) if self.tokens_local else None

    def identify(self, call: Call) -> str | None:
        return self.certificates.get(call.common_name)

    def groups_of_token(self, token: str) -> frozenset[str]:
        return frozenset()

    def groups_of_caller(self, call: Call) -> frozenset[str]:
        return frozenset()

    def forget(self, user: str) -> None:
        if self.tokens_survive:
            self.given = {token: bearer for token, bearer in self.given.items() if bearer[0] != user}

    def forget_all(self) -> None:
        if self.tokens_survive:
            self.given.clear()


class Guarded:
    """A member with users. On keys with prefix k `reader` may read, `writer` write, `both` both; `idle` has no role."""

    def __init__(self, *, survive: bool = True, config=None) -> None:
        self.plain = PlainMember(config)
        self.port = FakePort(survive)
        serve(self.plain, auth=self.port)
        for role, kind in (("read", pb.Permission.READ), ("write", pb.Permission.WRITE)):
            self.ask("RoleAdd", pb.AuthRoleAddRequest(name=role))
            granted = pb.Permission(permType=kind, key=b"k", range_end=b"l")
            self.ask("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, perm=granted))
        for user, roles in (
            ("root", ["root"]),
            ("reader", ["read"]),
            ("writer", ["write"]),
            ("both", ["read", "write"]),
            ("idle", []),
        ):
            self.ask("UserAdd", pb.AuthUserAddRequest(name=user, password=user))
            for role in roles:
                self.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=role))

    def enable(self) -> None:
        self.ask("AuthEnable", pb.AuthEnableRequest())

    def ask(self, name: str, request: Any, user: str = "") -> Any:
        """Make a call of the Auth service that must succeed."""
        call = self.call(AUTH + name, request, user)
        return call.answer

    def call(self, path: str, request: Any, user: str = "") -> PlainCall:
        call = self.plain.start(path, request, self.metadata(user))
        self.plain.settle()
        self.plain.settle()  # a Lock or Campaign proposes again as soon as its first proposal is answered
        return call

    def stream(self, path: str, user: str = "") -> tuple[PlainCall, Any]:
        return self.plain.stream(path, self.metadata(user))

    def metadata(self, user: str) -> Mapping[str, str]:
        if not user:
            return {}
        return {"token": self.port.issue(user, self.plain.machine.auth.revision)}
