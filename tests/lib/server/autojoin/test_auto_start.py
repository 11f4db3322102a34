"""`--initial-cluster-state auto` in one process: unusual starts, and join requests that must be refused."""

import json
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
import trio
import trustme

from tests.kernel.runtime.limited import run
from tests.plugins.storage.encrypted.keys import add_key
from tests.plugins.transport.certificates import member_files
from tests.servers import free_port
from tests.system.durability.nodes import QUIET
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.api.messages import BanRequest
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageForeignError
from trimaran.hooks.transport import KnownPeer, LinkError
from trimaran.node import check_plugins
from trimaran.raft import Message, MessageKind
from trimaran.runtime.base.config import AUTO, NEW, ConfigError, NodeConfig
from trimaran.runtime.links.greeting import Greeting, Purpose
from trimaran.runtime.storage.identity import mark_removed
from trimaran.runtime.storage.stores import open_directory
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind
from trimaran.state.version import Version
from trimaran_server.autojoin import engine
from trimaran_server.autojoin.admission import Admission, unproved_claim
from trimaran_server.autojoin.protocol import JoinRequest, JoinResponse, Newcomer, Standing
from trimaran_server.lifecycle import open_node


def settings(tmp_path, name="a", **changes):
    url = f"http://127.0.0.1:{free_port()}"
    made = NodeConfig(
        name=name,
        data_dir=tmp_path / name,
        listen_client_urls=(),
        listen_peer_urls=[url],
        initial_advertise_peer_urls=[url],
        initial_cluster_state=AUTO,
    )
    return replace(made, **changes)


async def found(config):
    async with open_node(replace(config, initial_cluster_state=NEW), log=QUIET) as node:
        return node.member.id


@asynccontextmanager
async def alone(config):
    await found(config)
    async with open_node(config, log=QUIET) as node:
        yield node


async def ask(node, request):
    """The response; None if the link is closed without one."""
    link = await node.replica.peers.dial(node.replica.peers.urls[0], Greeting(Purpose.JOIN, 0, 0, 0))
    try:
        with suppress(LinkError):
            await link.send([request])
            return next(map(JoinResponse.decode, await link.receive()), None)
    finally:
        await link.aclose()


def newcomer(tmp_path, name, founder, **changes):
    return settings(tmp_path, name, initial_cluster=f"a={founder.initial_advertise_peer_urls[0]}", **changes)


async def set_ban(node, name, **fields):
    applied = trio.Event()
    node.member.propose(Kind.BAN, BanRequest(name=name, **fields).SerializeToString(), lambda _: applied.set())
    await applied.wait()


async def ask_as(node, config):
    urls = tuple(config.initial_advertise_peer_urls)
    return await ask(node, JoinRequest(config.initial_cluster_token, config.name, urls, 1).encode())


def names(members):
    return sorted(each.name for each in members)


@pytest.mark.parametrize(
    "wrong",
    [
        {"nonce": float("inf")},
        {"name": "\ud800"},
        {"name": ""},
        {"name": "n" * 100_000},
        {"peer_urls": ["unix:///\ud800"]},
        {"peer_urls": [1]},
        b"[" * 10_000,
        b"[]",
        b"\xff",
    ],
    ids=lambda wrong: ascii(wrong)[:30],
)
def test_malformed_request_changes_nothing(wrong, tmp_path):
    config = settings(tmp_path)
    valid = JoinRequest(config.initial_cluster_token, "b", (f"unix://{tmp_path}/b",), 1)

    async def main():
        async with alone(config) as node:
            request = wrong if isinstance(wrong, bytes) else json.dumps(valid._asdict() | wrong).encode()
            assert await ask(node, request) is None
            assert len(node.member.machine.members) == 1
            assert (await ask(node, valid.encode())).standing is Standing.ADMITTED

    run(main)


@pytest.mark.parametrize("overtakes", [False, True])
def test_banned_name_is_not_admitted_until_the_ban_is_lifted(overtakes, tmp_path, monkeypatch):
    config = settings(tmp_path)
    request = JoinRequest(config.initial_cluster_token, "b", (f"unix://{tmp_path}/b",), 1).encode()

    async def main():
        async with alone(config) as node:

            def ban():
                node.member.propose(Kind.BAN, BanRequest(name="b").SerializeToString(), lambda _: None)

            with monkeypatch.context() as patch:
                if overtakes:
                    patch.setattr(Admission, "_replaced_by", lambda *_: ban() or [])
                else:
                    await set_ban(node, "b")
                assert "removed permanently" in (await ask(node, request)).reason
            assert len(node.member.machine.members) == 1
            await set_ban(node, "b", lift=True)
            assert (await ask(node, request)).standing is Standing.ADMITTED

    run(main)


def test_member_that_has_not_applied_a_ban_does_not_admit_the_name(tmp_path, monkeypatch):
    """The lagging member is a learner, so that the leader commits the ban without it."""
    config = settings(tmp_path)
    learner = newcomer(tmp_path, "c", config, learner_policy=LearnerPolicy(LearnerMode.READ_ONLY))

    async def main():
        async with alone(config) as leader, open_node(learner, log=QUIET) as lagging:
            send, members = leader.replica.peers.send, leader.member.machine.members

            def send_no_entries(to, message, **options):
                if not (isinstance(message, Message) and message.kind is MessageKind.APPEND):
                    send(to, message, **options)

            monkeypatch.setattr(leader.replica.peers, "send", send_no_entries)
            await set_ban(leader, "b")
            removed = members.removed()
            assert "removed permanently" in (await ask_as(lagging, newcomer(tmp_path, "b", config))).reason
            assert not lagging.member.machine.members.is_banned("b")
            assert names(members.all()) == ["a", "c"]
            assert members.removed() == removed, "b must not be added, even briefly"

    run(main)


def test_ban_and_its_lifting_survive_restarts_of_an_encrypted_member(tmp_path):
    add_key(key_file := tmp_path / "data.key")
    options = {"wrapper.encrypted": {"key_file": str(key_file)}}
    config = settings(tmp_path, wrappers=("encrypted",), plugin_options=options)
    banned = newcomer(tmp_path, "b", config)

    async def main():
        async with alone(config) as node:
            await set_ban(node, "b")
        async with open_node(config, log=QUIET) as node:
            assert "removed permanently" in (await ask_as(node, banned)).reason
            await set_ban(node, "b", lift=True)
        async with open_node(config, log=QUIET) as node:
            assert (await ask_as(node, banned)).standing is Standing.ADMITTED

    run(main)


def test_forced_cluster_keeps_its_bans_and_readmits_the_other_members(tmp_path):
    config = settings(tmp_path)
    banned, other = (newcomer(tmp_path, name, config) for name in "bc")

    async def main():
        async with alone(config) as node, open_node(other, log=QUIET):
            await set_ban(node, "b")
        other.data_dir.rename(tmp_path / "aside")
        async with open_node(replace(config, force_new_cluster=True), log=QUIET) as node:
            assert "removed permanently" in (await ask_as(node, banned)).reason
            assert names(node.member.machine.members.all()) == ["a"]
        async with open_node(config, log=QUIET) as node, open_node(other, log=QUIET) as rejoined:
            assert "removed permanently" in (await ask_as(node, banned)).reason
            assert rejoined.member.machine.members.is_banned("b")
            assert names(node.member.machine.members.voters()) == ["a", "c"]

    run(main)


def test_upgrade_lifts_the_bans_of_current_members(tmp_path):
    async def main():
        async with alone(settings(tmp_path)) as node:
            older, newer = Version(3, 7, 5), node.member.machine.version.current
            for kind, body in [
                *((Kind.BAN, BanRequest(name=name).SerializeToString()) for name in "ab"),
                (Kind.DOWNGRADE, encode_version(older)),
                (Kind.CLUSTER_VERSION, Step(newer, older).encode()),
                (Kind.DOWNGRADE, encode_version(None)),
                (Kind.CLUSTER_VERSION, Step(older, newer).encode()),
            ]:
                applied = trio.Event()
                node.member.propose(kind, body, lambda _, applied=applied: applied.set())
                await applied.wait()
            assert list(map(node.member.machine.members.is_banned, "ab")) == [False, True]

    run(main)


@pytest.mark.parametrize("wrong", [{"reason": []}, {"member": float("inf")}, {"standing": "admitted"}])
def test_malformed_response_is_rejected(wrong):
    fields = json.loads(JoinResponse(Standing.RUNNING).encode())
    with pytest.raises(ValueError, match="malformed join response"):
        JoinResponse.decode(json.dumps(fields | wrong).encode())


@pytest.mark.parametrize(
    ("url", "proved", "is_allowed"),
    [
        ("https://a:1", {1}, True),
        ("https://a:1", {2}, False),
        ("https://a:1", set(), False),
        ("https://listed:1", {0}, True),
        ("https://listed:1", set(), False),
        ("https://new:1", set(), True),
        ("http://new:1", {1}, False),
        ("http://new:1", None, True),
        ("http://plain:1", set(), True),
    ],
)
def test_authenticated_newcomer_may_claim_only_its_own_url(url, proved, is_allowed):
    known = [KnownPeer(1, "tls://a:1"), KnownPeer(2, "tcp://plain:1"), KnownPeer(0, "tls://listed:1")]
    assert (not unproved_claim(JoinRequest("t", "a", (url,), 1), proved, known)) == is_allowed


@pytest.mark.long
def test_cluster_forms_although_a_handshake_overlaps_the_first_bootstrap(tmp_path, monkeypatch):
    """Until a founder has bootstrapped, it knows all others as member 0, and a handshake proves only that ID."""
    urls = {name: f"https://127.0.0.1:{free_port()}" for name in "ab"}
    tls = member_files(tmp_path, trustme.CA(), "127.0.0.1")
    conclude, respond = Newcomer.conclude, engine._respond_as_member
    refusals, clusters = [], []

    def conclude_after_refusal(newcomer, responses):
        refusals.extend(each for each in responses.values() if "certificate" in each.reason)
        return conclude(newcomer, responses if refusals or newcomer.request.name == "a" else {})

    async def respond_with_old_proof(admission, peers, link):
        if not refusals:
            link.proved = frozenset({0})
        await respond(admission, peers, link)

    monkeypatch.setattr(Newcomer, "conclude", conclude_after_refusal)
    monkeypatch.setattr(engine, "_respond_as_member", respond_with_old_proof)

    async def serve(name, both_ready):
        config = settings(
            tmp_path,
            name,
            listen_peer_urls=[urls[name]],
            initial_advertise_peer_urls=[urls[name]],
            initial_cluster=",".join(map("=".join, urls.items())),
            peer_tls=tls,
        )
        async with open_node(config, log=QUIET) as node:
            clusters.append(node.member.cluster_id)
            if len(clusters) == len(urls):
                both_ready.set()
            await both_ready.wait()

    async def main():
        both_ready = trio.Event()
        async with trio.open_nursery() as nursery:
            for name in urls:
                nursery.start_soon(serve, name, both_ready)

    run(main)
    assert refusals
    assert clusters[0] == clusters[1]


def test_refusal_is_evidence_of_a_cluster_only_with_a_history_or_at_the_newcomers_own_url(tmp_path, monkeypatch):
    config = settings(tmp_path)
    other = JoinRequest("another token", "b", (f"unix://{tmp_path}/b",), 1)
    same_url = other._replace(peer_urls=tuple(config.initial_advertise_peer_urls))

    async def main():
        async with alone(config) as node:
            assert (await ask(node, other.encode())).standing is Standing.RUNNING
            monkeypatch.setattr(Admission, "_has_no_history", lambda _: True)
            assert (await ask(node, other.encode())).standing is Standing.UNSURE
            assert (await ask(node, same_url.encode())).standing is Standing.RUNNING

    run(main)


def test_log_without_state_is_refused_before_the_cluster_is_asked(tmp_path):
    config = settings(tmp_path)

    async def main():
        await found(config)
        directory = open_directory(config, Plugins())
        directory.state.install({}, ())
        directory.close()
        with pytest.raises(StorageForeignError, match="the log has entries, but the state store is empty"):
            async with open_node(config, log=QUIET):
                pass

    run(main)


def test_new_cluster_can_be_forced_from_a_member_that_was_told_of_its_removal(tmp_path):
    config = settings(tmp_path)

    async def main():
        first = await found(config)
        mark_removed(config.data_dir)
        for forced in (True, False):
            async with open_node(replace(config, force_new_cluster=forced), log=QUIET) as node:
                assert node.member.id == first

    run(main)


def test_newcomer_must_listen(tmp_path):
    config = settings(tmp_path, listen_peer_urls=(), initial_cluster=f"b=unix://{tmp_path}/b")

    async def main():
        with pytest.raises(ConfigError, match="--listen-peer-urls"):
            async with open_node(config, log=QUIET):
                pass

    run(main)


def test_configuration_of_an_unlisted_newcomer_passes_the_check(tmp_path):
    trio.run(check_plugins, settings(tmp_path, initial_cluster=f"b=unix://{tmp_path}/b"), Plugins(), QUIET)
