"""Locks and jobs on a spare lease, whose requests the calling thread sends."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from math import inf

import pytest
import trio

import trimaran
from tests.lib.client.blocking.ends import in_thread, nothing_pending, until
from tests.lib.client.blocking.signals import Signals
from tests.lib.client.ends import SOON_S
from trimaran import errors, recipes
from trimaran.client import ClientClosed
from trimaran_client.blocking.direct_locks import EnteredClaim
from trimaran_client.life.closing import Life
from trimaran_client.life.holders import Holders
from trimaran_client.life.in_progress import in_progress
from trimaran_client.locks import block, spare_leases
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.lock import LockBlock
from trimaran_client.queues.delivery import Delivery
from trimaran_client.queues.inner_job import InnerJob

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
TTL_S = 600


@pytest.fixture(autouse=True)
def independent_of_time(monkeypatch):
    monkeypatch.setattr(spare_leases, "_note_use", lambda *_: True)
    monkeypatch.setattr(spare_leases, "REUSE_S_MAX", TTL_S)
    monkeypatch.setattr(block, "UNWATCHED_S", TTL_S)
    monkeypatch.setattr("trimaran_client.blocking.direct_locks.GRACE_S", SOON_S)


@pytest.fixture
def server(tmp_path):
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as node:
        yield node


@pytest.fixture(params=["socket", "embedded"])
def client(request, server):
    with server if request.param == "embedded" else trimaran.connect_blocking(server.client_urls) as opened:
        spare_lease(opened)
        yield opened


def spare_lease(client):
    with client.lock("spare", ttl_s=TTL_S) as held:
        return client.get(held.key).lease


def lock(client):
    return client.lock("name", ttl_s=TTL_S, timeout_s=SOON_S)


def job(client):
    (queue := client.work_queue("name", ttl_s=TTL_S, attempts_max=1)).enqueue(b"")
    return queue.take(timeout_s=SOON_S)


both = pytest.mark.parametrize("use", [lock, job])


@both
def test_usual_case_starts_no_call_in_the_clients_thread(client, monkeypatch, use):
    lease_id = spare_lease(client)
    monkeypatch.setattr(client._portal, "begin", None)
    for _ in range(3):
        with use(view := client.namespace("app/")) as held:
            assert (view.get(held.key).lease, view.txn(compare=[held.held]).succeeded) == (lease_id, True)
    assert (client.get_prefix("").count, client._portal.calls) == (0, 0)


@both
def test_claim_that_lasts_notices_its_loss(client, monkeypatch, use):
    monkeypatch.setattr(block, "UNWATCHED_S", 0.01)
    with suppress(recipes.JobLost), use(client) as held:
        client.delete(held.key)
        in_thread(held.wait_lost).result(SOON_S)


def test_job_that_is_lost_before_it_is_watched_is_not_acknowledged(client):
    with pytest.raises(recipes.JobLost), job(client) as held:
        client.txn(compare=[held.held], success=[trimaran.Delete(held.key)])
    assert client.work_queue("name").count() == 1


@both
def test_spare_lease_that_was_revoked_is_replaced(client, use):
    client.lease_revoke(lease_id := spare_lease(client))
    with use(client) as held:
        assert client.get(held.key).lease != lease_id


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize(("use", "number"), [(lock, 0), (lock, 1), *((job, number) for number in range(5))])
def test_request_without_a_response_is_completed_and_has_no_late_effect(client, monkeypatch, use, number, is_applied):
    async def txn(backend, request):
        if next(numbers) != number:
            return await backend.do(request)
        late.append(request)
        if is_applied:
            await backend.do(request)
        raise getattr(backend, "route", backend).recorded(errors.ConnectionLost("unix://member", "reset"))

    numbers, late = count(), []
    monkeypatch.setattr(type(client._binding.here.backend), "txn", txn)
    with use(client) as held:
        held.check()
    with suppress(errors.LeaseNotFound):
        client.do(*late)
    assert [kv for kv in client.get_prefix("") if b"/.fences/" not in kv.key] == []


@pytest.mark.parametrize(("use", "number"), [(lock, 0), (lock, 1), (job, 0), (job, 2), (job, 3), (job, 4)])
def test_error_from_a_signal_handler_is_not_taken_for_that_of_the_request(client, monkeypatch, use, number):
    async def txn(backend, request):
        if next(numbers) == number:
            raise errors.DeadlineExceeded("the handler's own call")
        return await backend.do(request)

    numbers = count()
    monkeypatch.setattr(type(client._binding.here.backend), "txn", txn)
    with pytest.raises(errors.DeadlineExceeded, match="handler"), use(client):
        pass
    assert_nothing_is_left(client, has_run=True)


def test_closing_keeps_an_unwatched_lock_of_another_thread(server, monkeypatch):
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 0.0)
    with trimaran.connect_blocking(server.client_urls) as client:
        spare_lease(client)
        with lock(client) as held:
            in_thread(client.close).result(SOON_S)
            server.lease_revoke(server.get(held.key).lease)


def test_threads_never_share_a_lease_while_leases_retire(client, monkeypatch):
    def use(number):
        with client.lock(f"lock/{number}", ttl_s=60) as held:
            assert client.lease_time_to_live(client.get(held.key).lease, keys=True).keys == (held.key,)

    leases = client.leases()
    monkeypatch.setattr(spare_leases, "REUSE_S_MAX", 0.05)
    monkeypatch.setattr(block, "UNWATCHED_S", 0.002)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(use, range(200)))
    until(lambda: client.leases() == leases and nothing_pending(client))


def interrupted(manager, at, handler, only_in=None):
    """Run an empty block. Returns whether the handler was called, and whether the body has run."""

    def work():
        with manager:
            body.append(True)

    body, signals = [], Signals(at, handler, __file__, only_in)
    with suppress(KeyboardInterrupt, ClientClosed):
        signals.run(work)
    return signals.steps >= at, bool(body)


def assert_nothing_is_left(witness, has_run):
    until(lambda: not any(kv.lease for kv in witness.get_prefix("name/")))
    assert has_run or not witness.get_prefix("name/attempts/")
    witness.delete_prefix("name/")


@both
@pytest.mark.parametrize("step", [307, pytest.param(13, marks=pytest.mark.long)])
def test_interruption_at_any_bytecode_leaves_no_key_lease_or_attempt(client, use, step):
    def handler():
        spare_lease(client)
        raise KeyboardInterrupt

    calls = client._inner.backend.lives.at(client._portal.thread_id)
    for at in count(1, step):
        spare_lease(client)
        was_called, has_run = interrupted(use(client), at, handler)
        until(lambda: nothing_pending(client) and not calls.tasks)
        assert_nothing_is_left(client, has_run)
        if not was_called:
            break
    client._portal.submit(calls.drain).result(SOON_S)
    until(lambda: not client.leases())


@both
@pytest.mark.parametrize("step", [307, pytest.param(19, marks=pytest.mark.long)])
def test_handler_that_closes_the_client_at_any_bytecode_leaves_no_key_or_attempt(server, use, step):
    work = in_progress().all()
    for at in count(1, step):
        with trimaran.connect_blocking(server.client_urls) as client:
            spare_lease(client)
            was_called, has_run = interrupted(use(client), at, client.close)
        assert_nothing_is_left(server, has_run)
        assert not server.leases()
        assert in_progress().all() == work
        if not was_called:
            break


@pytest.mark.parametrize(
    ("use", "function"), [(lock, LockBlock._new_request), (job, Delivery._deliver)], ids=["lock", "job"]
)
def test_close_while_the_thread_records_its_claim_leaves_nothing(server, use, function):
    work = in_progress().all()
    for at in count(1):
        with trimaran.connect_blocking(server.client_urls) as client:
            spare_lease(client)
            was_called, has_run = interrupted(use(client), at, client.close, function)
        assert_nothing_is_left(server, has_run)
        assert in_progress().all() == work
        if not was_called:
            break
    assert at > 1


def telling(function, has_ended):
    def call(*arguments):
        try:
            return function(*arguments)
        finally:
            has_ended.set()

    return call


def test_thread_claims_no_job_after_a_close_has_found_none_to_give_back(client, monkeypatch):
    has_found_none, has_tried = threading.Event(), threading.Event()
    notes, give_back, enter_here = Delivery._notes, Delivery._give_back, EnteredClaim._enter_here
    closes, attempts = [], []

    async def notes_during_a_close(*arguments):
        closes.append(in_thread(client.close))
        assert has_found_none.wait(SOON_S)
        return await notes(*arguments)

    async def give_back_late(delivery, session, found):
        assert found is None
        has_found_none.set()
        await trio.to_thread.run_sync(has_tried.wait, SOON_S)
        attempts.append(list(await delivery.client.get_prefix("name/attempts/")))
        await give_back(delivery, session, found)

    work = in_progress().all()
    monkeypatch.setattr(Delivery, "_notes", notes_during_a_close)
    monkeypatch.setattr(Delivery, "_give_back", give_back_late)
    monkeypatch.setattr(EnteredClaim, "_enter_here", telling(enter_here, has_tried))
    with pytest.raises(ClientClosed), job(client):
        pass
    closes[0].result(SOON_S)
    assert attempts == [[]]
    assert in_progress().all() == work


def test_close_does_not_wait_for_a_holder_that_is_recorded_after_its_session_has_closed(client, monkeypatch, caplog):
    has_closed, has_tried = threading.Event(), threading.Event()
    add, close, enter_here = Holders.add_for_this_thread, InnerSession.close, EnteredClaim._enter_here
    closes = []

    def add_during_a_close(*arguments):
        closes.append(in_thread(client.close))
        assert has_closed.wait(SOON_S)
        add(*arguments)

    async def close_and_pause(*arguments):
        try:
            await close(*arguments)
        finally:
            has_closed.set()
            assert has_tried.wait(SOON_S)

    monkeypatch.setattr(Holders, "add_for_this_thread", add_during_a_close)
    monkeypatch.setattr(InnerSession, "close", close_and_pause)
    monkeypatch.setattr(EnteredClaim, "_enter_here", telling(enter_here, has_tried))
    with pytest.raises(ClientClosed), lock(client):
        pass
    closes[0].result(SOON_S)
    assert "still in use" not in caplog.text


def test_job_that_is_given_back_just_after_its_claim_does_not_look_abandoned(client, monkeypatch, caplog):
    created = InnerJob.created

    def created_and_interrupted(*arguments):
        created(*arguments)
        raise KeyboardInterrupt

    queue = client.work_queue("name", ttl_s=TTL_S)
    queue.enqueue(b"")
    with queue.take(timeout_s=SOON_S) as first:
        first.release()
    spare_lease(client)
    with monkeypatch.context() as patches:
        patches.setattr(InnerJob, "created", created_and_interrupted)
        with pytest.raises(KeyboardInterrupt), queue.take(timeout_s=SOON_S):
            pass
    with queue.take(timeout_s=SOON_S) as second:
        assert second.attempt == 2
    assert "abandoned" not in caplog.text


def test_job_is_not_delivered_if_its_claim_arrives_as_the_wait_for_jobs_ends(server, monkeypatch):
    claim = InnerJob.claim
    closes = []

    async def claim_until_cancelled(*arguments):
        await claim(*arguments)
        closes.append(in_thread(client.close))
        ends_at = trio.current_time() + SOON_S
        while trio.current_effective_deadline() > -inf:
            assert trio.current_time() < ends_at
            await trio.lowlevel.cancel_shielded_checkpoint()

    monkeypatch.setattr(InnerJob, "claim", claim_until_cancelled)
    with trimaran.connect_blocking(server.client_urls) as client:
        with pytest.raises(ClientClosed), job(client):
            pytest.fail("no close waits for this job any more")
        closes[0].result(SOON_S)
    assert_nothing_is_left(server, has_run=False)


def test_thread_borrows_no_lease_from_a_client_that_is_closing(server, monkeypatch):
    has_ended_calls, has_tried = threading.Event(), threading.Event()
    drain, close = Life.drain, Life.close

    async def drain_and_leave_a_lease(life):  # as the last job may
        await drain(life)
        if not has_ended_calls.is_set():
            life.holders.is_closed = False
            async with client._inner.lock("spare", ttl_s=TTL_S):
                pass

    async def close_late(life, **options):
        if life is own:
            has_ended_calls.set()
            assert has_tried.wait(SOON_S)
        await close(life, **options)

    monkeypatch.setattr(EnteredClaim, "_enter_here", telling(EnteredClaim._enter_here, has_tried))
    with trimaran.connect_blocking(server.client_urls) as client, monkeypatch.context() as patches:
        own = client._inner.backend.lives.at(client._portal.thread_id)
        patches.setattr(Life, "drain", drain_and_leave_a_lease)
        patches.setattr(Life, "close", close_late)
        closing = in_thread(client.close)
        assert has_ended_calls.wait(SOON_S)
        with pytest.raises(ClientClosed), lock(client):
            pass
        closing.result(SOON_S)
    assert not server.leases()


@pytest.mark.parametrize("doing", ["its claim", "another client's job"])
def test_no_job_is_delivered_while_a_close_waits_only_for_locks(server, monkeypatch, doing):
    is_held, has_tried = threading.Event(), threading.Event()
    claim, closes = InnerJob.claim, []

    def hold():
        with client.lock("other", ttl_s=TTL_S + 1):
            is_held.set()
            assert has_tried.wait(SOON_S)

    def begin_close():
        closes.append(in_thread(client.close))
        until(lambda: client._inner.backend.lives.at(client._portal.thread_id).holders.is_closed)

    async def claim_until_the_close(*arguments):
        await claim(*arguments)
        begin_close()

    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", SOON_S)
    with trimaran.connect_blocking(server.client_urls) as client, ExitStack() as outer:
        holder = in_thread(hold)
        assert is_held.wait(SOON_S)
        spare_lease(client)
        delivery = job(client)
        if doing == "its claim":
            monkeypatch.setattr(InnerJob, "claim", claim_until_the_close)
        else:
            server.work_queue("outer").enqueue(b"")
            outer.enter_context(server.work_queue("outer").take())
            begin_close()
        try:
            with pytest.raises(ClientClosed), delivery:
                pass
        finally:
            has_tried.set()
        holder.result(SOON_S)
        closes[0].result(SOON_S)
    assert_nothing_is_left(server, has_run=False)
