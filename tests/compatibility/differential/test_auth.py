"""The Auth service and its permission checks, on real etcd and on trimaran, response by response.

It uses its own pair of servers, because auth is turned on for a whole server. Checks that 3.6.9 has and 3.4 does not
are left out here (Compact, Alarm, MoveLeader, MemberList, leases without a user, nested transactions, leases and
previous values in transactions: CVE-2026-33413, CVE-2026-33343). So are the faults of 3.4: it panics at a grant without
a permission, lets a user who may read one key watch all keys from there on, shows the role root as it was granted and
not as it works, and has no gRPC code for a refusal of Maintenance.
tests/lib/server/services/test_auth_table.py, tests/lib/server/services/test_auth.py and tests/kernel/state/test_auth.py test those.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest
from google.protobuf.message import Message

from tests.compatibility.differential.pair import Pair
from tests.compatibility.differential.plain import Plain, Reader, differences
from tests.compatibility.differential.script import Script
from tests.compatibility.differential.side import running_pair
from tests.compatibility.differential.wire import Link, Refusal, rpc_for
from trimaran.api import messages as pb
from trimaran.api.keyrange import prefix_end

pytestmark = pytest.mark.long

READ, WRITE, READWRITE = pb.Permission.READ, pb.Permission.WRITE, pb.Permission.READWRITE
#: No user; and a token that no server has issued.
NOBODY, FORGED = "", "!"
#: The user, and the request.
Step = tuple[str, Message]


class Side:
    """One server, with requests from several users. Each user's password is the user's name."""

    def __init__(self, link: Link, omitted: frozenset[str]) -> None:
        self.link = link
        self._script = Script(link, 0, Reader(0, omitted))
        self._tokens: dict[str, str] = {}

    def ask(self, user: str, request: Message) -> Message | Refusal:
        rpc = rpc_for(request)
        response = self.link.raw(rpc.path, request.SerializeToString(), self.metadata(user))
        return response if isinstance(response, Refusal) else rpc.response.FromString(response)

    def shown(self, answer: Message | Refusal) -> Plain:
        return self._script.outcome(answer)

    def metadata(self, user: str) -> tuple[tuple[str, str], ...]:
        if user == NOBODY:
            return ()
        if user == FORGED:
            return (("token", "forged.1"),)
        return (("token", self._tokens.get(user) or self.sign_in(user)),)

    def sign_in(self, user: str) -> str:
        answer = self.ask(NOBODY, pb.AuthenticateRequest(name=user, password=user))
        assert isinstance(answer, pb.AuthenticateResponse), f"{user}: {answer}"
        self._tokens[user] = answer.token
        return answer.token

    def reset(self) -> None:
        """Auth off, no users, no roles, no keys."""
        self._tokens.clear()
        if isinstance(self.ask(NOBODY, pb.AuthUserListRequest()), Refusal):
            assert not isinstance(self.ask("root", pb.AuthDisableRequest()), Refusal)
        users = self.ask(NOBODY, pb.AuthUserListRequest())
        roles = self.ask(NOBODY, pb.AuthRoleListRequest())
        assert isinstance(users, pb.AuthUserListResponse)
        assert isinstance(roles, pb.AuthRoleListResponse)
        for user in users.users:
            self.ask(NOBODY, pb.AuthUserDeleteRequest(name=user))
        for role in roles.roles:
            self.ask(NOBODY, pb.AuthRoleDeleteRequest(role=role))
        self.ask(NOBODY, pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        self._tokens.clear()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with running_pair(tmp_path_factory.mktemp("auth"), "--bcrypt-cost", "4") as made:
        yield made


@pytest.fixture
def sides(pair: Pair) -> tuple[Side, Side]:
    made = Side(pair.reference, pair.omitted), Side(pair.trimaran, pair.omitted)
    for side in made:
        side.reset()
    return made


def agree(sides: tuple[Side, Side], steps: Sequence[Step]) -> list[Plain]:
    """Send the same requests to both, and compare. Returns the responses."""
    answered = []
    for number, (user, request) in enumerate(steps):
        expected, actual = (side.shown(side.ask(user, request)) for side in sides)
        lines = list(differences(_without_token(expected), _without_token(actual)))
        shown = f"step {number}, {user or 'nobody'}: {type(request).__name__} {str(request)!r}"
        assert not lines, "\n".join([shown, *lines])
        answered.append(expected)
    return answered


def _without_token(answer: Plain) -> Plain:
    return {name: value for name, value in answer.items() if name != "token"} if isinstance(answer, dict) else answer


def user(name: str, *roles: str) -> list[Step]:
    add = pb.AuthUserAddRequest(name=name, password=name)
    return [(NOBODY, add), *((NOBODY, pb.AuthUserGrantRoleRequest(user=name, role=role)) for role in roles)]


def grant(role: str, kind: int, key: bytes, end: bytes = b"") -> pb.AuthRoleGrantPermissionRequest:
    permission = pb.Permission(permType=kind, key=key, range_end=end)
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def role(name: str, *permissions: tuple[Any, ...]) -> list[Step]:
    add = pb.AuthRoleAddRequest(name=name)
    return [(NOBODY, add), *((NOBODY, grant(name, *permission)) for permission in permissions)]


def as_root(steps: Sequence[Step]) -> list[Step]:
    return [("root", request) for _, request in steps]


ROOT: list[Step] = [*role("root"), *user("root", "root"), (NOBODY, pb.AuthEnableRequest())]


def test_user_and_role_management_matches_etcd(sides: tuple[Side, Side]) -> None:
    n = NOBODY
    no_password = pb.AuthUserAddRequest(name="cert", options=pb.UserAddOptions(no_password=True))
    agree(
        sides,
        [
            (n, pb.AuthEnableRequest()),
            (n, pb.AuthDisableRequest()),
            *user("root"),
            (n, pb.AuthEnableRequest()),
            (n, pb.AuthUserAddRequest(password="p")),
            *user("root"),
            *user("u", "nothing"),
            *role(""),
            *role("b"),
            *role("a"),
            *role("a"),
            (n, pb.AuthUserGrantRoleRequest(user="nobody", role="a")),
            (n, pb.AuthUserGrantRoleRequest(user="u", role="b")),
            (n, pb.AuthUserGrantRoleRequest(user="u", role="a")),
            (n, pb.AuthUserGrantRoleRequest(user="u", role="a")),
            (n, pb.AuthUserGrantRoleRequest(user="u", role="root")),
            (n, pb.AuthUserGetRequest(name="u")),
            (n, pb.AuthUserGetRequest(name="nobody")),
            (n, pb.AuthUserListRequest()),
            (n, pb.AuthRoleListRequest()),
            (n, grant("nothing", READ, b"k")),
            (n, grant("a", READ, b"k", b"l")),
            (n, grant("a", WRITE, b"c")),
            (n, grant("a", READWRITE, b"k", b"l")),
            (n, grant("a", READ, b"z", b"\0")),
            (n, pb.AuthRoleGetRequest(role="a")),
            (n, pb.AuthRoleGetRequest(role="nothing")),
            (n, pb.AuthRoleRevokePermissionRequest(role="a", key=b"k")),
            (n, pb.AuthRoleRevokePermissionRequest(role="nothing", key=b"k")),
            (n, pb.AuthRoleRevokePermissionRequest(role="a", key=b"k", range_end=b"l")),
            (n, pb.AuthRoleGetRequest(role="a")),
            *role("root", (READ, b"x")),
            (n, pb.AuthUserRevokeRoleRequest(name="u", role="nothing")),
            (n, pb.AuthUserRevokeRoleRequest(name="nobody", role="a")),
            (n, pb.AuthUserRevokeRoleRequest(name="u", role="a")),
            (n, pb.AuthRoleDeleteRequest(role="b")),
            (n, pb.AuthRoleDeleteRequest(role="b")),
            (n, pb.AuthUserGetRequest(name="u")),
            (n, pb.AuthUserChangePasswordRequest(name="nobody", password="p")),
            (n, pb.AuthUserChangePasswordRequest(name="u", password="u")),
            (n, no_password),
            (n, pb.AuthUserChangePasswordRequest(name="cert", password="p")),
            (n, pb.AuthUserDeleteRequest(name="u")),
            (n, pb.AuthUserDeleteRequest(name="u")),
            (n, pb.AuthenticateRequest(name="root", password="root")),
        ],
    )


def test_permission_errors_match_etcd(sides: tuple[Side, Side]) -> None:
    management: list[Message] = [
        pb.AuthEnableRequest(),
        pb.AuthUserAddRequest(name="x", password="x"),
        pb.AuthUserListRequest(),
        pb.AuthUserGetRequest(name="u"),
        pb.AuthUserGetRequest(name="root"),
        pb.AuthUserGetRequest(name="nobody"),
        pb.AuthUserChangePasswordRequest(name="x", password="x"),
        pb.AuthUserGrantRoleRequest(user="x", role="r"),
        pb.AuthUserRevokeRoleRequest(name="x", role="r"),
        pb.AuthUserDeleteRequest(name="x"),
        pb.AuthRoleAddRequest(name="y"),
        pb.AuthRoleListRequest(),
        pb.AuthRoleGetRequest(role="r"),
        grant("y", READ, b"k"),
        pb.AuthRoleRevokePermissionRequest(role="y", key=b"k"),
        pb.AuthRoleDeleteRequest(role="y"),
        pb.AuthUserDeleteRequest(name="root"),
        pb.AuthUserRevokeRoleRequest(name="root", role="root"),
        pb.AuthRoleDeleteRequest(role="root"),
        pb.MemberAddRequest(peerURLs=["nonsense"]),
        pb.MemberUpdateRequest(ID=1, peerURLs=["http://10.0.0.1:2380"]),
        pb.MemberRemoveRequest(ID=1),
    ]
    setup = [*role("r", (READ, b"k")), *user("u", "r"), *ROOT]
    agree(sides, setup)
    for who in (NOBODY, FORGED, "u", "root"):
        agree(sides, [(who, request) for request in management])
    agree(
        sides,
        [
            (NOBODY, pb.AuthenticateRequest(name="u", password="wrong")),
            (NOBODY, pb.AuthenticateRequest(name="nobody", password="wrong")),
            (NOBODY, pb.AuthenticateRequest(name="u", password="u")),
            ("u", pb.AuthDisableRequest()),
            ("root", pb.AuthDisableRequest()),
            (NOBODY, pb.AuthDisableRequest()),
            (NOBODY, pb.RangeRequest(key=b"k")),
        ],
    )


FORMS: dict[str, Callable[[bytes], tuple[bytes, bytes]]] = {
    "key": lambda key: (key, b""),
    "prefix": lambda key: (key, prefix_end(key)),
    "from": lambda key: (key, b"\0"),
    "short": lambda key: (key, key + b"5"),
    "all": lambda _: (b"\0", b"\0"),
}


def test_every_form_of_permission_matches_etcd(sides: tuple[Side, Side]) -> None:
    """Every type and form of permission x every operation x every form of range, keys before, in, at and after it."""
    steps: list[Step] = []
    for kind in (READ, WRITE, READWRITE):
        for form, ends in FORMS.items():
            name = f"{kind}-{form}"
            steps += [*role(name, (kind, *ends(b"m"))), *user(name, name)]
    agree(sides, [*steps, *ROOT])
    allowed = refused = 0
    for kind in (READ, WRITE, READWRITE):
        for form in FORMS:
            for key in (b"a", b"m", b"m4", b"m5", b"n"):
                responses = agree(sides, [(f"{kind}-{form}", request) for request in operations(key)])
                refused += sum(isinstance(response, dict) and "refused" in response for response in responses)
                allowed += sum(isinstance(response, dict) and "refused" not in response for response in responses)
    assert min(allowed, refused) > 300, "both were found often"


def operations(key: bytes) -> list[Message]:
    made: list[Message] = [
        pb.PutRequest(key=key, value=b"v"),
        pb.PutRequest(key=key, value=b"v", prev_kv=True),
        pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key))]),
        pb.TxnRequest(compare=[pb.Compare(key=key)]),
        pb.TxnRequest(compare=[pb.Compare(key=key, target=pb.Compare.VERSION, version=-1)], success=[_get(key)]),
    ]
    for form in FORMS.values():
        low, high = form(key)
        made += [
            pb.RangeRequest(key=low, range_end=high),
            pb.DeleteRangeRequest(key=low, range_end=high, prev_kv=bool(high)),
        ]
    return made


def _get(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key))


@pytest.mark.parametrize("seed", range(3))
def test_unions_of_random_roles_match_etcd(sides: tuple[Side, Side], seed: int) -> None:
    chance = random.Random(seed)
    keys = [b"a", b"a\0", b"ab", b"b", b"c", b"\xff"]

    def span() -> tuple[bytes, bytes]:
        low = chance.choice(keys)
        return low, chance.choice([b"", b"\0", prefix_end(low), *(key for key in keys if key > low)])

    steps: list[Step] = []
    roles = [f"r{number}" for number in range(4)]
    for name in roles:
        spans = {span(): chance.choice([READ, WRITE, READWRITE]) for _ in range(3)}
        # One range for each start key: with several, the result in 3.4 depends on its sorting.
        by_key = {low: (kind, low, high) for (low, high), kind in spans.items()}
        steps += role(name, *by_key.values())
    users = [f"u{number}" for number in range(4)]
    for name in users:
        steps += user(name, *chance.sample(roles, 2))
    agree(sides, [*steps, *ROOT])
    for round_ in range(4):
        requests: list[Step] = []
        for _ in range(60):
            low, high = span()
            requests.append(
                (
                    chance.choice([*users, "root"]),
                    chance.choice(
                        [
                            pb.RangeRequest(key=low, range_end=high),
                            pb.PutRequest(key=low, value=b"%d" % round_),
                            pb.DeleteRangeRequest(key=low, range_end=high, prev_kv=chance.random() < 0.5),
                            pb.TxnRequest(
                                compare=[pb.Compare(key=low, range_end=high, target=pb.Compare.VERSION)],
                                success=[_get(low)],
                                failure=[pb.RequestOp(request_put=pb.PutRequest(key=chance.choice(keys)))],
                            ),
                        ]
                    ),
                )
            )
        agree(sides, requests)
        name = chance.choice(users)
        change: list[Message] = [
            pb.AuthUserRevokeRoleRequest(name=name, role=chance.choice(roles)),
            pb.AuthUserGrantRoleRequest(user=name, role=chance.choice(roles)),
            pb.AuthRoleDeleteRequest(role=chance.choice(roles)),
        ]
        agree(sides, [("root", each) for each in chance.sample(change, 2)])


def test_access_to_leases_with_other_users_keys_matches_etcd(sides: tuple[Side, Side]) -> None:
    agree(sides, [*role("r", (READWRITE, b"mine")), *user("u", "r"), *ROOT])
    agree(
        sides,
        [
            ("u", pb.LeaseGrantRequest(ID=70, TTL=600)),
            ("u", pb.PutRequest(key=b"mine", lease=70)),
            ("root", pb.PutRequest(key=b"theirs", lease=70)),
            ("u", pb.PutRequest(key=b"mine", lease=70)),
            ("u", pb.PutRequest(key=b"mine", ignore_value=True)),
            ("u", pb.LeaseRevokeRequest(ID=70)),
            ("root", pb.LeaseRevokeRequest(ID=70)),
            ("root", pb.RangeRequest(key=b"\0", range_end=b"\0")),
        ],
    )


def test_watch_refusals_match_etcd(sides: tuple[Side, Side]) -> None:
    agree(sides, [*role("r", (READ, b"k", b"l")), *user("u", "r"), *ROOT])
    responses = []
    for side in sides:
        reported: list[Any] = []
        for who in (NOBODY, "u", "root"):
            for key, end in ((b"k", b""), (b"k", b"l"), (b"k", b"m"), (b"x", b""), (b"", b"")):
                create = pb.WatchCreateRequest(key=key, range_end=end)
                reported.append((who, key, end, watched(side, who, create)))
        responses.append(reported)
    assert responses[1] == responses[0]


def watched(side: Side, who: str, create: pb.WatchCreateRequest) -> tuple[bool, bool, str]:
    """Whether the watch was created and cancelled, and why."""
    requests = iter([pb.WatchRequest(create_request=create).SerializeToString()])
    call = side.link.channel.stream_stream("/etcdserverpb.Watch/Watch")(
        requests, metadata=side.metadata(who), timeout=30
    )
    response = pb.WatchResponse.FromString(next(iter(call)))
    call.cancel()
    return response.created, response.canceled, response.cancel_reason
