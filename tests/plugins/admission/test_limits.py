"""The `limits` admission check."""

import itertools
import math
import re

import pytest
import trio

import trimaran
from tests.plugins.context import Context, lines_run, putting, user
from trimaran.api.errors import NoSpace, RequestTooLarge, RequestTooManyRequests
from trimaran.hooks.loader import PluginError
from trimaran.hooks.policy import Action, Delay, Principal, Request, Verb
from trimaran_limits import trimaran_admission
from trimaran_limits.leases import LOOKUPS_MAX, LOOKUPS_PER_GRANT, Leases
from trimaran_limits.options import KEY_BYTES_DEFAULT, Rate
from trimaran_limits.rates import CALLERS_MAX, Buckets
from trimaran_settings.plugin_options import with_option_flags

GRANT, WATCH = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Watch/Watch"


def limits(**options):
    return Context(trimaran_admission(), **options)


def accepted(context, principal, via=""):
    """How many of 100 simultaneous requests are."""
    errors = [context.opened.admit(putting(principal=principal, via=via)) for _ in range(100)]
    assert all(error is None or isinstance(error, RequestTooManyRequests) for error in errors)
    return errors.count(None)


def test_each_user_gets_its_burst_and_then_its_rate():
    users = {"batch": {"requests_per_second": 0.5}, "root": {"requests_per_second": math.inf}}
    context = limits(requests_per_second=10, burst=20, users=users)
    for seconds, expected in [(0, [20, 20, 1, 100]), (0.5, [5, 5, 0, 100]), (3600, [20, 20, 1, 100])]:
        context.time_s += seconds
        assert [accepted(context, user(name)) for name in ("alice", "bob", "batch", "root")] == expected
    assert context.metric("trimaran_limits_rate_refusals_total") == 1200 - 141 - 110 - 141
    assert [line["user"] for line in context.logged("limit_exceeded")] == ["alice", "alice"]


def test_anonymous_callers_are_limited_by_host():
    context = limits(requests_per_second=5)
    addresses = ["192.0.2.1:1", "192.0.2.1:2", "192.0.2.2:1", "[2001:db8::1]:1", "[2001:db8::1]:2", "[2001:db8::2]:1"]
    assert [accepted(context, Principal(address=address)) for address in addresses] == [5, 0, 5, 5, 0, 5]
    assert accepted(context, user("192.0.2.1")) == 5


def test_embedded_calls_and_inner_requests_are_exempt():
    assert accepted(limits(requests_per_second=5), Principal(method="embedded")) == 100
    assert accepted(limits(requests_per_second=5, limit_embedded=True), Principal(method="embedded")) == 5
    assert accepted(limits(requests_per_second=5), user(), via="/v3lockpb.Lock/Lock") == 100


def test_a_watch_above_the_rate_is_delayed_until_the_next_token():
    context = limits(requests_per_second=4, burst=1)
    admit, watch = context.opened.admit, Request(user(), WATCH, [Action(Verb.WATCH, WATCH, b"k")])
    assert [admit(watch), admit(watch)] == [None, Delay(0.25)]
    context.time_s += 0.125
    assert admit(watch) == Delay(0.125)
    context.time_s += 0.125
    assert admit(watch) is None
    assert isinstance(admit(putting(b"k")), RequestTooManyRequests)
    assert context.metric("trimaran_limits_watch_delays_total") == 2
    assert context.metric("trimaran_limits_rate_refusals_total") == 1


def test_memory_is_bounded_and_a_busy_caller_is_not_forgotten():
    buckets, rate = Buckets(), Rate(1, 1)
    assert buckets.take("noisy", rate, 0)
    for number in range(CALLERS_MAX + 10):
        assert buckets.take(str(number), rate, 0)
        assert not buckets.take("noisy", rate, 0)
    assert len(buckets) == CALLERS_MAX


def test_every_matching_prefix_limits_the_value_size():
    context = limits(prefixes={"a/": {"max_value_bytes": 4}, "a/b/": {"max_value_bytes": 8}})
    for key, value, fits in [(b"a/k", b"1234", 1), (b"a/b/k", b"12345", 0), (b"a", b"12345", 1), (b"a/k", None, 1)]:
        assert isinstance(context.opened.admit(putting(key, value=value)), type(None) if fits else RequestTooLarge)
    assert [line["prefix"] for line in context.logged("limit_exceeded")] == ["a/"]


@pytest.mark.parametrize(
    ("options", "longest"),
    [
        ({"max_key_bytes": 10}, 10),
        ({"max_value_bytes": 100}, KEY_BYTES_DEFAULT),
        ({"max_value_bytes": 10_000}, 10_000),
        ({"max_value_bytes": 100, "max_key_bytes": 5000}, 5000),
    ],
)
def test_a_key_cannot_carry_what_a_value_may_not(options, longest):
    context = limits(prefixes={"a/": options})
    assert context.opened.admit(putting(b"a/".ljust(longest, b"k"), b"b/".ljust(longest + 1, b"k"))) is None
    assert isinstance(context.opened.admit(putting(b"a/".ljust(longest + 1, b"k"))), RequestTooLarge)
    assert [line["limit"] for line in context.logged("limit_exceeded")] == ["max_key_bytes"]


@pytest.mark.parametrize("options", [{"max_keys": 1}, {"max_value_bytes": 1, "max_key_bytes": math.inf}])
def test_keys_are_unbounded_where_values_are_or_on_request(options):
    assert limits(prefixes={"a/": options}).opened.admit(putting(b"a/" * 100_000)) is None


def test_the_work_per_request_does_not_grow_with_the_number_of_prefixes():
    def work(count):
        check = limits(prefixes={f"{n:04}/": {"max_keys": 5, "max_value_bytes": 5} for n in range(count)}).opened
        request = putting(b"0001/k", b"other")
        return lines_run(lambda: check.admit(request) or check.finished(request))

    assert work(2000) == work(2)


def test_keys_in_flight_count_once_until_their_requests_end():
    context = limits(prefixes={"a/": {"max_keys": 2}})
    check, first = context.opened, putting(b"a/1", b"a/1")
    assert [check.admit(first), check.admit(first)] == [None, None]
    assert isinstance(check.admit(putting(b"a/2", b"a/3")), NoSpace)
    context.store.add(b"a/1")  # applied, but not finished yet
    assert check.admit(putting(b"a/2")) is None
    assert isinstance(check.admit(putting(b"a/3")), NoSpace)
    check.finished(putting(b"a/2"))  # it failed
    assert check.admit(putting(b"a/3")) is None


def test_an_overwrite_keeps_its_place_while_a_delete_overtakes_it():
    context = limits(prefixes={"a/": {"max_keys": 1}})
    context.store.add(b"a/1")
    assert context.opened.admit(putting(b"a/1")) is None
    context.store.clear()
    assert isinstance(context.opened.admit(putting(b"a/2")), NoSpace)


def test_a_concurrent_burst_stops_at_the_limit_where_overwrites_and_deletes_still_work(tmp_path):
    refused = []

    async def put(node, key):
        try:
            await node.put(key, b"v")
        except NoSpace:
            refused.append(key)

    async def main():
        options = {"admission.limits": {"prefixes": {"a/": {"max_keys": 10}}}}
        async with trimaran.open_node(data_dir=tmp_path / "data", admission=["limits"], plugin_options=options) as node:
            async with trio.open_nursery() as nursery:
                for number in range(50):
                    nursery.start_soon(put, node, f"a/{number}")
            assert len(refused) == 40
            stored = next(key for number in range(50) if (key := f"a/{number}") not in refused)
            await node.put(stored, b"again")
            await node.put("b/k", b"v")
            await node.delete(stored)
            await node.put("a/new", b"v")
            with pytest.raises(NoSpace):
                await node.put(stored, b"v")

    trio.run(main)


def granting(principal, lease=0):
    details = {"TTL": "60", "ID": str(lease)} if lease else {"TTL": "60"}
    return Request(principal, GRANT, [Action(Verb.CALL, GRANT)], details=details, is_write=True)


LEASE_IDS = itertools.count(1000)


def grant(context, principal, lease=0):
    """The ID of the new lease, or None if it is refused."""
    if (error := context.opened.admit(granting(principal, lease))) is not None:
        assert isinstance(error, NoSpace)
        return None
    lease = lease or next(LEASE_IDS)
    context.store.leases.add(lease)
    context.opened.finished(granting(principal, lease))
    return lease


def test_each_caller_gets_its_own_number_of_leases():
    users = {"batch": {"max_leases": 5}, "root": {"max_leases": math.inf}, "slow": {"requests_per_second": 100}}
    context = limits(max_leases=2, users=users)
    assert context.opened.every_request
    callers = [user(name) for name in ("alice", "192.0.2.1", "slow", "batch", "root")]
    callers += [Principal(address="192.0.2.1:1"), Principal(address="192.0.2.1:2"), Principal(method="embedded")]
    granted = [sum(bool(grant(context, caller)) for _ in range(10)) for caller in callers]
    assert granted == [2, 2, 2, 5, 10, 2, 0, 10]
    assert context.metric("trimaran_limits_lease_count_refusals_total") == 80 - sum(granted)


def test_a_user_with_only_a_lease_limit_keeps_the_default_rate():
    assert accepted(limits(requests_per_second=5, users={"alice": {"max_leases": 1}}), user()) == 5


def test_grants_in_flight_count_until_they_fail():
    check = limits(max_leases=2).opened
    assert [check.admit(granting(user())) is None for _ in range(3)] == [True, True, False]
    check.finished(granting(user()))
    check.finished(granting(user(), 7))  # proposed, but not granted
    assert [check.admit(granting(user())) is None for _ in range(3)] == [True, True, False]


def test_any_lease_that_ends_makes_room_for_another():
    context = limits(max_leases=LOOKUPS_MAX)
    held = [grant(context, user()) for _ in range(LOOKUPS_MAX)]
    for lease in (held[0], held[-1], held[500]):
        assert not grant(context, user())
        context.store.leases.remove(lease)
        assert grant(context, user())


def test_a_reused_lease_id_is_charged_to_its_new_owner():
    context = limits(max_leases=1, users={"root": {"max_leases": math.inf}})
    for name in ("root", "bob"):
        lease = grant(context, user())
        context.store.leases.remove(lease)
        assert grant(context, user(name), lease) == lease
    assert grant(context, user())
    assert not grant(context, user("bob"))


def test_a_grant_looks_up_a_bounded_number_of_leases_and_churn_below_the_limit_is_never_refused():
    context = limits(max_leases=4000)
    assert all(grant(context, user()) for _ in range(3000))
    for _ in range(2000):
        context.store.leases.remove(grant(context, user()))
    assert all(grant(context, user()) for _ in range(1000))
    context.store.lookups = 0
    assert not grant(context, user())
    assert context.store.lookups == LOOKUPS_MAX + 2 * LOOKUPS_PER_GRANT


def test_the_ended_leases_of_callers_that_never_return_are_forgotten():
    leases = Leases(lambda _: False)
    for number in range(1, 100):
        assert leases.reserve(number, 1)
        leases.release(number, number)
    assert len(leases) == 1


def from_flags(*flags):
    given = [f"admission.limits.{flag}".split("=", 1) for flag in flags]
    return limits(**with_option_flags({}, given)["admission.limits"])


def test_numbers_in_nested_flags_are_read_as_numbers():
    flags = ["prefixes.a/.max_keys=1", "users.alice.requests_per_second=0.5", "users.alice.burst=3"]
    context = from_flags("requests_per_second=7", "users.root.requests_per_second=inf", *flags)
    assert [accepted(context, user(name)) for name in ("alice", "root")] == [3, 100]
    assert isinstance(context.opened.admit(putting(b"a/1", b"a/2", principal=user("root"))), NoSpace)


@pytest.mark.parametrize(
    ("table", "name", "limit"), [("prefixes", "/www.example.com/", "max_keys"), ("users", "a@b.org", "max_leases")]
)
def test_a_name_split_at_a_dot_is_refused_with_a_flag_that_works(table, name, limit):
    with pytest.raises(PluginError, match="split at a dot") as refused:
        from_flags(f"{table}.{name}.{limit}=1")
    advice = re.search("--plugin-option 'admission.limits.(.*)'", str(refused.value))[1]
    assert getattr(from_flags(advice.replace("...", f"{limit} = 1")).options, table) == {name: {limit: 1}}


@pytest.mark.parametrize(
    ("table", "name", "limit"),
    [
        ("users", "*", "max_leases"),
        ("users", "ann ", "max_leases"),
        ("prefixes", "tenants/*/", "max_keys"),
        ("prefixes", "tenants/{id}/", "max_keys"),
    ],
)
def test_limit_that_cannot_apply_is_refused_unless_it_is_literal(table, name, limit):
    options = {table: {name: {limit: 1}}}
    with pytest.raises(PluginError, match="is taken literally"):
        limits(**options)
    limits(**options, literal=[name])


def test_reads_count_towards_the_rate():
    options = {"admission.limits": {"requests_per_second": 1e-6, "burst": 2, "limit_embedded": True}}
    with trimaran.open_node_blocking(storage="memory", admission=["limits"], plugin_options=options) as node:
        node.put("k", b"v")
        node.get("k")
        with pytest.raises(RequestTooManyRequests):
            node.get("k")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "no limit is set"),
        ({"requests_per_second": 0}, "must be a positive number"),
        ({"requests_per_second": math.nan}, "must be a positive number"),
        ({"burst": 5}, "no effect without"),
        ({"users": {"a": 5}}, 'user "a" must be a table'),
        ({"users": {"a": {"burst": 5}}}, 'requests_per_second of user "a"'),
        ({"prefixes": {"a/": {"max_key": 5}}}, 'did you mean "max_keys"?'),
        ({"prefixes": {"a/": {"max_value_bytes": "1KB"}}}, "is '1KB'; expected a whole number"),
        ({"prefixes": {"a/": {"max_keys": "1.5"}}}, "is '1.5'; expected a whole number"),
        ({"prefixes": {"a/": {"max_keys": "10.000"}}}, "is '10.000'; expected a whole number"),
        ({"prefixes": {"a/": {"max_keys": "nan"}}}, "is 'nan'; expected a whole number"),
        ({"prefixes": {"a/": {"max_key_bytes": 1}}}, "at least 2"),
        ({"users": {"a": {"requests_per_second": 1, "burst": "inf"}}}, "must be finite"),
        ({"users": {"a": {}}}, "has no limit"),
        ({"max_leases": -1}, "max_leases of limits is -1"),
        ({"prefixes": {"a/": {}}}, "has no limit"),
    ],
)
def test_mistakes_are_reported(options, message):
    with pytest.raises(PluginError, match=re.escape(message)):
        limits(**options)
