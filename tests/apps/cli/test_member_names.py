"""Member commands accept a name in place of an ID."""

from types import SimpleNamespace

import pytest
import trio
from click.testing import CliRunner

from tests.apps.cli.ctl import trimaran
from tests.servers import running
from tests.servers import trimaran as trimaran_server
from trimaran.api import messages as pb
from trimaran.api.errors import PermissionDenied
from trimaran_cli.ctl import member
from trimaran_cli.ctl.exits import Failed
from trimaran_cli.ctl.member_names import find_member

MEMBERS = {
    0x1111111111111111: "one",
    0x2222222222222222: "db1",
    0x3333333333333333: "twin",
    0x4444444444444444: "twin",
    0x5555555555555555: "",
    0x6666666666666666: "1111111111111111",
    0x7777777777777777: "8888888888888888",
    0x9999999999999999: "4f66ad9a0b2e",
    0xAAAAAAAAAAAAAAAA: "c",
    0xC: "\x1b[2J",
}


def find(word, *, may_list=True):
    async def call(path, request, endpoint):
        if not may_list:
            raise PermissionDenied
        return pb.MemberListResponse(
            members=[pb.Member(ID=n, name=name) for n, name in MEMBERS.items()]
        ).SerializeToString()

    return trio.run(find_member, SimpleNamespace(backend=SimpleNamespace(call=call)), word)


@pytest.mark.parametrize(
    ("word", "member_id"),
    [
        ("one", 0x1111111111111111),
        ("db1", 0x2222222222222222),
        ("4f66ad9a0b2e", 0x9999999999999999),
        ("1111111111111111", 0x1111111111111111),
        ("8888888888888888", 0x8888888888888888),
        ("000000000000000c", 0xC),
        ("db2", 0xDB2),
    ],
)
def test_short_hexadecimal_words_may_be_names_and_long_ones_are_ids(word, member_id):
    assert find(word) == member_id


@pytest.mark.parametrize(
    ("word", "ids"), [("twin", "3333333333333333, 4444444444444444"), ("c", "000000000000000c, aaaaaaaaaaaaaaaa")]
)
def test_ambiguous_name_is_refused_with_the_ids(word, ids):
    with pytest.raises(Failed, match="matches 2 members") as caught:
        find(word)
    assert caught.value.next_step.endswith(ids)


@pytest.mark.parametrize("word", ["on", "ONE", ""])
def test_unknown_name_is_refused_with_the_names(word):
    with pytest.raises(Failed, match="bad member ID arg") as caught:
        find(word)
    assert caught.value.exit_code == 128
    assert "5555555555555555 (unstarted)" in caught.value.next_step
    assert caught.value.next_step.isprintable()


def test_id_needs_no_permission_to_list_members():
    assert find("c", may_list=False) == 0xC
    with pytest.raises(PermissionDenied):
        find("one", may_list=False)


@pytest.mark.parametrize(
    ("members", "flags", "warns"),
    [
        ([pb.Member(name="a")], [], True),
        ([pb.Member(name="a")], ["--learner"], False),
        ([pb.Member(name="a"), pb.Member(name="b")], [], False),
        ([pb.Member(name="a"), pb.Member(name="b", isLearner=True)], [], True),
        ([pb.Member(name="a"), pb.Member(name="b"), pb.Member()], [], True),
        (None, [], False),
    ],
)
def test_addition_warns_if_the_quorum_needs_an_unstarted_member(monkeypatch, members, flags, warns):
    async def call(client, method, request, response):
        if method == "Cluster/MemberAdd":
            return response()
        if members is None:
            raise PermissionDenied
        return response(members=members)

    monkeypatch.setattr(member, "call", call)
    monkeypatch.setattr(member, "run_short", lambda settings, work: trio.run(work, None))
    result = CliRunner().invoke(member.add, ["new", "--peer-urls", "http://127.0.0.1:9", *flags])
    assert result.exit_code == 0
    assert result.stdout.startswith("Member ")
    assert ("--learner" in result.stderr) == warns


def test_every_member_command_treats_a_name_like_its_id(tmp_path):
    with running(trimaran_server(tmp_path, "--storage", "memory")) as server:
        for line in (
            "member update {} --peer-urls http://localhost:2380",
            "member promote {}",
            "move-leader {}",
            "member remove {}",
        ):
            by_name, by_id = (trimaran(server, *line.format(word).split()) for word in ("default", "8e9e05c52164694d"))
            assert by_name == by_id
            assert "not found" not in by_name.err
        assert trimaran(server, "move-leader", "default").out.endswith(" to 8e9e05c52164694d\n")
