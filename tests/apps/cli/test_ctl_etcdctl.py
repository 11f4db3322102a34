"""`trimaran X` has the same output and exit code as `etcdctl X`, against etcd and trimaran servers.

Debian's etcdctl is 3.4. If newer ones differ, trimaran follows the newer, and the case has `differs`. Each
side has its own server, and both start in the same state: so revisions, ids and hashes can be compared directly.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from tests.apps.cli.ctl import Outcome, etcdctl, plain, trimaran
from tests.servers import Server, etcd, running
from tests.servers import trimaran as trimaran_server

pytestmark = pytest.mark.long


class Case(NamedTuple):
    """`differs`: why trimaran differs from etcdctl 3.4, and a function that turns 3.4's outcome into trimaran's."""

    words: str
    stdin: str = ""
    differs: tuple[str, Callable[[Outcome], Outcome]] | None = None


def _out(change: Callable[[str], str]) -> Callable[[Outcome], Outcome]:
    return lambda outcome: outcome._replace(out=change(outcome.out))


def _union_by_field_name(text: str) -> str:
    for camel, snake in (("Range", "range"), ("Put", "put"), ("DeleteRange", "delete_range"), ("Txn", "txn")):
        text = text.replace(f'"Response{camel}"', f'"response_{snake}"')
    return text


def _hex_fields(text: str) -> str:
    text = re.sub(r'("ClusterID" : |"MemberID" : )(\d+)', lambda found: f"{found[1]}{int(found[2]):x}", text)
    return text.replace('"Lease" : 0', '"Lease" : 0000000000000000')


def _hex_json(text: str) -> str:
    return re.sub(r'"(cluster_id|member_id|ID)":(\d+)', lambda found: f'"{found[1]}":"{int(found[2]):x}"', text)


NO_REVISION = (
    "3.6: a header without a revision has no line of it",
    _out(lambda text: text.replace('"Revision" : 0\n', "")),
)
UNION = ("3.5: a transaction's responses are named by their fields", _out(_union_by_field_name))
HEX_FIELDS = ("3.6: with --hex, ids are hex in fields, too", _out(_hex_fields))
HEX_JSON = ("3.6: with --hex, members' ids are hex in JSON, too", _out(_hex_json))
LEARNER = ("3.5: says that it is a learner", _out(lambda text: text.replace("added to", "added as learner to")))
TOOK = ("3.6: says how long it took", _out(lambda text: text.replace("]\n", "]. took 1s\n")))
HEALTHY = ("3.5: health is reported on standard output", lambda told: Outcome(told.code, told.err, ""))
OPEN_ENDED = "\t[, <open ended>\n"
ROOT = (
    "3.5: root's role is shown with what it may do",
    lambda told: told._replace(out=f"Role root\nKV Read:\n{OPEN_ENDED}KV Write:\n{OPEN_ENDED}"),
)
LEASE_COMPARE = ("3.4 ends with a panic", lambda told: Outcome(0, "SUCCESS\n\na\n\n", ""))
MALFORMED = (
    "ours: the parts that could be read are not repeated",
    lambda told: told._replace(err=told.err.partition(";")[0]),
)

TXN = 'value("a") = "2"\nmod("a") > "1"\n\nput c "a b"\nget a --prefix\ndel nothing\n\nget c\nput a \'x\'\n\n'

CASES = [
    Case("put a 1"),
    Case("put a 2 --prev-kv"),
    Case("put a 3 --prev-kv -w json"),
    Case("put a 2 -w=fields --prev-kv=true"),
    Case("put dir/x <b>&"),
    Case("put dir/y", "from stdin\n"),
    Case("put dir/z", "\x01\u2028ü\\\"\n"),
    Case("put -w fields -- -dash value"),
    Case("put a --ignore-value"),
    Case("put a --ignore-value --ignore-lease"),
    Case("put a value --ignore-value"),
    Case("put"),
    Case("put a"),
    Case("put a b --lease zz"),
    Case("put a b --lease 7fff"),
    Case("get a"),
    Case("get a -w json"),
    Case("get a -wfields"),
    Case("get a -w nonsense"),
    Case("get a --hex"),
    Case("get --prefix dir/ -w fields"),
    Case("get --prefix dir/ -w json"),
    Case("get --prefix dir/ --hex -w fields", differs=HEX_FIELDS),
    Case("get --prefix dir/ --order=DESCEND --keys-only"),
    Case("get --prefix= a --sort-by=MODIFY --order=descend --limit 2"),
    Case("get --prefix  --sort-by=VERSION"),
    Case("get --from-key b --print-value-only"),
    Case("get --from-key  --limit 1"),
    Case("get a dir/y --consistency=s"),
    Case("get a b c"),
    Case("get --prefix --from-key a"),
    Case("get --prefix a b"),
    Case("get a --rev 2"),
    Case("get a --rev 1000"),
    Case("get nothing -w json"),
    Case("get"),
    Case("get a --order UP"),
    Case("get a --sort-by SIZE"),
    Case("get a --consistency x"),
    Case("get a --print-value-only -w json"),
    Case("get a --nonsense"),
    Case("get a --rev 99999999999999999999"),
    Case("lease grant 99999999999999999999"),
    Case("compaction 99999999999999999999"),
    Case("lease revoke fffffffffffffffff"),
    Case("member remove fffffffffffffffff"),
    Case("get a --limit x"),
    Case("nonsense"),
    Case("txn", TXN),
    Case("txn -w fields", TXN),
    Case("txn -w json", TXN, UNION),
    Case("txn -i", 'ver("a") != "0"\n\n\n\n'),
    Case("txn", 'lease("a") = "0"\ncreate("a") < "100"\n\nget a --keys-only\n\n\n', LEASE_COMPARE),
    Case("txn", '\nput x 1\nput x 2\n\n\n'),
    Case("txn", 'val("a") = "\\x31"\n\n\n\n'),
    Case("txn", 'valu("a") = "1"\n\n\n\n'),
    Case("txn", 'value("a" = "1"\n\n\n\n', MALFORMED),
    Case("txn", 'mod("a") = "one"\n\n\n\n'),
    Case("txn", '\nget\n\n\n'),
    Case("txn", '\nmove a b\n\n\n'),
    Case("txn", "\n\n"),
    Case("txn word"),
    Case("del dir/x --prev-kv"),
    Case("del dir/z --prev-kv -w json"),
    Case("del --prefix dir/ -w fields --prev-kv"),
    Case("del nothing"),
    Case("del"),
    Case("del --prefix --from-key a"),
    Case("lease list"),
    Case("lease list -w json"),
    Case("lease list -w fields"),
    Case("lease grant 100"),
    Case("lease grant 100 -w fields"),
    Case("lease grant 100 -w json"),
    Case("lease grant soon"),
    Case("lease grant"),
    Case("lease grant 99999999999"),
    Case("lease revoke 7fff"),
    Case("lease revoke zz"),
    Case("lease revoke ffffffffffffffff"),
    Case("lease timetolive 7fff"),
    Case("lease timetolive 7fff -w json"),
    Case("lease timetolive 7fff -w fields --keys"),
    Case("lease keep-alive --once 7fff"),
    Case("lease keep-alive"),
    Case("compact 4"),
    Case("compaction 5 --physical"),
    Case("compaction 5"),
    Case("compaction 1000"),
    Case("compaction now"),
    Case("compaction"),
    Case("get a --rev 2"),
    Case("alarm list"),
    Case("alarm disarm"),
    Case("alarm list -w json"),
    Case("alarm list word"),
    Case("defrag", differs=TOOK),
    Case("endpoint health", differs=HEALTHY),
    Case("endpoint health -w json"),
    Case("endpoint health -w fields"),
    Case("member list"),
    Case("member list -w json"),
    Case("member list -w json --hex", differs=HEX_JSON),
    Case("member list -w fields", differs=NO_REVISION),
    Case("member list -w table"),
    Case("member add"),
    Case("member add new"),
    Case("member add new http://127.0.0.1:9"),
    Case("member add new --learner --peer-urls http://127.0.0.1:9,http://127.0.0.1:10", differs=LEARNER),
    Case("member update 1 --peer-urls http://127.0.0.1:11"),
    Case("member update 1"),
    Case("member remove 1"),
    Case("member remove one"),
    Case("member remove"),
    Case("member promote 8e9e05c52164694d"),
    Case("move-leader 8e9e05c52164694d"),
    Case("move-leader 8e9e05c52164694d -w json"),
    Case("move-leader 8e9e05c52164694d -w fields"),
    Case("move-leader 1"),
    Case("move-leader"),
    Case("role add r"),
    Case("role add r"),
    Case("role add s -w json"),
    Case("role grant-permission r read k"),
    Case("role grant-permission r write k --prefix"),
    Case("role grant-permission r readwrite k l"),
    Case("role grant-permission r read m --from-key"),
    Case("role grant-permission r read  --prefix -w fields"),
    Case("role grant-permission r neither k"),
    Case("role grant-permission r read k l --prefix"),
    Case("role grant-permission r read"),
    Case("role get r"),
    Case("role get r -w json"),
    Case("role get r -w fields"),
    Case("role get nobody"),
    Case("role revoke-permission r k l"),
    Case("role revoke-permission r k --prefix"),
    Case("role revoke-permission r m --from-key"),
    Case("role revoke-permission r k"),
    Case("role revoke-permission r k"),
    Case("role list"),
    Case("role list -w fields"),
    Case("role list -w json"),
    Case("user add u:pass"),
    Case("user add v --new-user-password=pass -w json"),
    Case("user add w --no-password"),
    Case("user add x --interactive=false", "pass\n"),
    Case("user add x --interactive=false", "pass\n"),
    Case("user add :pass"),
    Case("user add"),
    Case("user passwd x --interactive=false", "word\n"),
    Case("user grant-role u r"),
    Case("user grant-role u s -w fields"),
    Case("user grant-role u nothing"),
    Case("user grant-role u"),
    Case("user get u"),
    Case("user get u -w json"),
    Case("user get u -w fields"),
    Case("user get u --detail"),
    Case("user get nobody"),
    Case("user revoke-role u s"),
    Case("user revoke-role u s"),
    Case("user list"),
    Case("user list -w json"),
    Case("user list word"),
    Case("user delete w"),
    Case("user delete w"),
    Case("role delete s"),
    Case("role delete s"),
    Case("auth enable"),
    Case("user add root:secret"),
    Case("auth enable"),
    Case("get a"),
    Case("--user u:pass get a"),
    Case("--user u:wrong get a"),
    Case("get a --user root --password secret"),
    Case("--user=root:secret role get root", differs=ROOT),
    Case("--user=u:pass endpoint health", differs=HEALTHY),
    Case("auth disable --user root:secret"),
    Case("auth disable word"),
    Case("elect e"),
    Case("elect"),
    Case("elect -l e proposal"),
    Case("lock"),
    Case("watch"),
    Case("watch a --rev 1"),
    Case("make-mirror"),
    Case("get --prefix  -w fields"),
]  # fmt: skip


@pytest.fixture(scope="module", params=[etcd, trimaran_server], ids=["etcd", "trimaran"])
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    folder = tmp_path_factory.mktemp("ctl")
    with running(request.param(folder / "first")) as theirs, running(request.param(folder / "second")) as ours:
        yield theirs, ours


def _words(text: str) -> list[str]:
    """Split at single spaces, so that two spaces have an empty word between them."""
    return text.split(" ")


def _seen(outcome: Outcome, server: Server) -> tuple[int, str, str]:
    err = plain(outcome.err, server)
    # For an invalid command line only the failure must match, not its message.
    refused = outcome.code == 1 and ("Usage:" in outcome.err or "USAGE:" in outcome.out or "unknown command" in err)
    return (outcome.code, "", "refused") if refused else (outcome.code, plain(outcome.out, server), err)


def test_output_and_exit_codes_match_etcdctl(pair: tuple[Server, Server]) -> None:
    theirs, ours = pair
    different = []
    for case in CASES:
        told = etcdctl(theirs, *_words(case.words), stdin=case.stdin)
        expected = _seen(told if case.differs is None else case.differs[1](told), theirs)
        found = _seen(trimaran(ours, *_words(case.words), stdin=case.stdin), ours)
        if found != expected:
            different.append(f"{case.words}\n  etcdctl:  {expected}\n  trimaran: {found}")
    assert not different, "\n".join(different)
