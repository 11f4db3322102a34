"""Cached reads of a shared store are linearizable across processes, and injected bugs fail that check."""

import shutil
import signal
import time
from contextlib import contextmanager, nullcontext
from random import Random

import pytest

import trimaran
from tests import servers
from tests.apps.host.shared.hosts import replace_host, until
from tests.apps.host.shared.read_history import QUIET, History, WrongRead, check, paused, reply
from tests.apps.host.shared.readers import KEYS
from tests.lib.client.embedded.programs import DEADLINE_S
from trimaran import Put
from trimaran.client import Permission


@pytest.fixture
def history(tmp_path):
    with History(tmp_path) as opened:
        yield opened


# Each of these steps begins with every key in every reader's cache.


def writes(history, draw):
    for kind in draw.sample(["put", "delete", "range", "txn"] * 8, 32):
        key, *others = draw.sample(KEYS, 4)
        if kind == "put":
            history.put(key)
        elif kind == "txn":
            history.txn(history.fresh(others) | {key: None})
        elif kind == "delete":
            with history.writing({key: None}):
                history.store.delete(key)
        else:
            with history.writing(dict.fromkeys(KEYS)):
                history.store.delete_prefix("k/")
        history.read()


def large_delete(history, _):
    keys = [f"many/{number:04}" for number in range(3000)]
    for start in range(0, len(keys), 100):
        history.store.txn(success=[Put(key, b"v") for key in keys[start : start + 100]])
    sample = [*keys[::200], keys[-1]]
    history.txn(history.fresh(sample))
    until(lambda: history.read(sample) == {"hit"})
    with history.writing(dict.fromkeys(sample)):
        history.send(("get", sample * 20))
        history.store.delete_prefix("many/")
    history.replies()
    history.read(sample)


def revert(history, _):
    revision = history.put(KEYS[0]).revision
    earlier = {key: history.state.get(key) for key in KEYS}
    history.txn()
    history.warm()
    with history.writing(earlier), history.store.revert("k/", prefix=True, to_revision=revision) as plan:
        plan.apply()


def late_response(history, _):
    history.put(QUIET)
    with history.stopped("hold", [QUIET]):
        history.put(QUIET)


def late_response_of_a_killed_host(history, _):
    history.put(QUIET)
    with history.stopped("hold", [QUIET]):
        replace_host(history.data)
        history.put(QUIET)


def revoked_lease(history, draw):
    lease = history.store.lease_grant(3600).id
    for key in (keys := draw.sample(KEYS, 2)):
        history.put(key, lease=lease)
    history.read()
    with history.writing(dict.fromkeys(keys)):
        history.store.lease_revoke(lease)


def expiry_in_a_paused_host(history, _):
    for ttl_s in (2, 8, 32):  # until the readers are in time to see the key
        history.put(QUIET, ttl_s=ttl_s)
        with paused_after_expiry(history, ttl_s) as was_seen:
            history.send(("announce", [QUIET]))
            history.replies()
        history.replies()
        if was_seen:
            return
    pytest.fail("the key always expired before it was read")


@contextmanager
def paused_after_expiry(history, ttl_s):
    history.read([QUIET])
    was_seen = history.store.get_prefix(QUIET).count == 1
    with paused(history.host):
        with history.writing({QUIET: None}, began=history.writes[-1][0]):
            time.sleep(ttl_s + 1)  # a deadline is rounded to a second
        yield was_seen


def paused_host(history, _):
    with paused(history.host):
        for _ in range(20):
            assert history.read() == {"hit"}


def killed_host(history, _):
    replace_host(history.data)
    history.txn()


def takeover_by_a_host(history, draw):
    with history.stopped():
        replace_host(history.data, draw.choice([signal.SIGKILL, signal.SIGTERM]))
        history.txn()


def takeover_by_a_node(history, _):
    history.store.close()
    with history.stopped():
        history.end_host()
        with trimaran.open_node_blocking(data_dir=history.data) as node:
            history.txn(client=node)
    history.open_writer()


def damaged_socket(history, draw):
    path = history.data / "trimaran.run/counters"
    for damage in (path.unlink, path.touch):
        damage()
        history.txn()
        history.read()
    killed_host(history, draw)


def removed_run_directory(history, _):
    history.store.close()
    with history.stopped():
        shutil.rmtree((history.data / "trimaran.run").rename(history.folder / "removed"))
        history.open_writer()
        history.txn()


def revoked_permission(history, _):
    def is_permitted():
        history.readers[0].send(("user", [QUIET] * 5))
        return reply(history.readers[0])

    auth = history.store.auth
    for name in ("root", "ann"):
        auth.user_add(name, "secret")
        auth.role_add(name)
        auth.user_grant_role(name, name)
    auth.role_grant_permission("ann", Permission.readwrite(QUIET))
    auth.enable()
    assert all(is_permitted())
    # All clients now start over, so the user's has as long as the others to get a cache.
    killed_host(history, None)
    history.warm()
    assert all(is_permitted())
    auth.role_revoke_permission("ann", QUIET)
    if any(is_permitted()):
        raise WrongRead("a user has read a key without permission")
    auth.disable()


STEPS = [
    *[writes] * 3,
    large_delete,
    revert,
    late_response,
    late_response_of_a_killed_host,
    revoked_lease,
    expiry_in_a_paused_host,
    paused_host,
    killed_host,
    takeover_by_a_host,
    takeover_by_a_node,
    damaged_socket,
    removed_run_directory,
    revoked_permission,
]


def run(history, steps, draw):
    for step in steps:
        history.warm()
        step(history, draw)
        history.check()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [1])
def test_reads_are_linearizable(history, seed):
    draw = Random(seed)
    history.start()
    run(history, draw.sample(STEPS, len(STEPS)), draw)
    history.warm()
    kinds = history.check()
    assert kinds.count("hit") > 1500
    assert set(kinds) == {"hit", "miss", "range", "event"}


def check_uncached(history, client=None):
    for _ in range(10):
        history.txn(client=client)
        assert history.read() == history.read() == {"miss"}
    history.check()


@pytest.mark.long
def test_takeover_by_a_server(history, tmp_path):
    history.start()
    history.warm()
    history.store.close()
    with history.stopped():
        history.end_host()
        history.enter_context(servers.running(servers.trimaran(tmp_path)))
        history.open_writer()
        history.txn()
    check_uncached(history)


@pytest.mark.long
def test_nothing_is_cached_while_there_is_another_member(history, tmp_path):
    first, second = (f"http://127.0.0.1:{servers.free_port()}" for _ in range(2))
    history.start(name="a", listen_peer_urls=first, initial_advertise_peer_urls=first)
    history.warm()
    history.store.cluster.add([second], learner=True)
    settings = {"name": "b", "listen_peer_urls": second, "initial_advertise_peer_urls": second}
    settings |= {"initial_cluster": f"a={first},b={second}", "initial_cluster_state": "existing"}
    with trimaran.open_store_blocking(tmp_path / "b", timeout_s=DEADLINE_S, **settings) as learner:
        check_uncached(history, learner)


PRELUDE = """
from trimaran_client.remote.caller import RemoteCaller
from trimaran_host.shared.read_cache import ReadCache, slot_of
from trimaran_host.counters import Counters
committed, keep, caches = Counters._committed, ReadCache.keep, [None]
"""
BUGS = {
    "no invalidation": (writes, "Counters._committed = lambda *_: None"),
    "first key only": (writes, "Counters._committed = lambda self, records: committed(self, records[:1])"),
    "first 1000 keys only": (
        large_delete,
        "Counters._committed = lambda self, records: committed(self, records[:1000])",
    ),
    "no liveness check": (takeover_by_a_node, "ReadCache._is_alive = lambda _: True"),
    "counter read after the call": (
        late_response,
        "ReadCache.keep = lambda self, key, _, kv: keep(self, key, self._counters[slot_of(key)], kv)",
    ),
    "leased keys cached": (
        expiry_in_a_paused_host,
        "ReadCache.keep = lambda self, key, counter, kv: self._entries.update({key: (counter, kv)})",
    ),
    "users share the cache": (
        revoked_permission,
        "RemoteCaller.cache = property(lambda _: caches[-1], lambda _, cache: cache and caches.append(cache))",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_injected_bug_is_found(history, name):
    step, source = BUGS[name]
    history.start(PRELUDE + source)
    with pytest.raises(WrongRead):
        run(history, [step], Random(1))


@pytest.mark.parametrize(
    ("reads", "is_legal"),
    [
        ([(11, 14, {"a": "1"}), (13, 25, {"b": None})], True),
        ([(11, 12, {"a": "1"}), (13, 14, {"b": None})], False),
        ([(11, 12, {"a": "1", "b": None})], False),
        ([(21, 22, {"a": None})], False),
        ([(8, 9, {"a": "1"})], False),
    ],
    ids=["concurrent", "going back", "half a transaction", "stale", "early"],
)
def test_checker(reads, is_legal):
    with nullcontext() if is_legal else pytest.raises(WrongRead):
        check([(10, 20, {"a": "1", "b": "1"})], [(began, ended, "hit", 1, values) for began, ended, values in reads])
