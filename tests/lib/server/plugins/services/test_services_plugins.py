"""Methods of services plugins: they act as their caller, and their bugs end only their own call."""

from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from tests.kernel.member.auth_fakes import Guarded
from tests.kernel.member.plain import PlainCall, PlainMember
from tests.kernel.member.plain import serve as serve_methods
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.call import Access, InProcess
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import QuietLog
from trimaran.hooks.services import ServiceMethod, ServicesPlugin
from trimaran.member.base.config import MemberConfig
from trimaran.mvcc.store import SLICE_KEYS
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.plugins.services.methods import open_services

PATH = "/example.Service/Method"
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


def serve(plain, handle, **declared):
    serve_methods(plain, extra=(ServiceMethod(PATH, BytesValue, handle, **declared),))
    logged = []
    plain.member.host.warn = lambda event, **values: logged.append((event, values["error"]))
    return logged


def status(error):
    return int(error.code), error.text


def write(call, request):
    yield from call.request(pb.PutRequest(key=request.value, value=b"written"))
    found = yield from call.request(pb.RangeRequest(key=request.value))
    return BytesValue(value=found.kvs[0].value)


def test_handler_uses_the_store_and_responds_with_its_own_message_type():
    plain = PlainMember()
    serve(plain, write)
    call = plain.start(PATH, BytesValue(value=b"k"))
    plain.settle()
    assert call.status == (0, "")
    assert [BytesValue.FromString(each).value for each in call.sent] == [b"written"]


def test_requests_are_validated_and_count_against_the_quota():
    plain = PlainMember(MemberConfig(quota_bytes=10_000))
    serve(plain, write)
    plain.member.host.warn = lambda event, **values: None
    assert plain.fails(PATH, BytesValue()) == status(errors.EmptyKey)
    assert plain.fails(PATH, BytesValue(value=b"k" * 20_000)) == status(errors.NoSpace)


def test_method_needs_root_unless_it_declares_otherwise():
    guarded = Guarded()
    guarded.enable()
    serve(guarded.plain, write)
    assert guarded.call(PATH, BytesValue(value=b"k"), "both").status == status(errors.PermissionDenied)
    assert guarded.call(PATH, BytesValue(value=b"k"), "root").status == (0, "")


@pytest.mark.parametrize("access", [Access.OPEN, Access.SERVICE, Access.ANYBODY, Access.USER])
def test_handler_has_only_its_callers_permissions(access):
    guarded = Guarded()
    guarded.enable()
    serve(guarded.plain, write, access=access)
    assert guarded.call(PATH, BytesValue(value=b"k"), "both").status == (0, "")
    assert guarded.call(PATH, BytesValue(value=b"x"), "both").status == status(errors.PermissionDenied)
    assert guarded.call(PATH, BytesValue(value=b"k"), "reader").status == status(errors.PermissionDenied)
    assert guarded.call(PATH, BytesValue(value=b"k")).status == status(errors.UserEmpty)


def test_call_from_the_embedding_program_keeps_all_permissions():
    class Embedded(PlainCall, InProcess):
        pass

    guarded = Guarded()
    guarded.enable()
    serve(guarded.plain, write)
    call = Embedded(PATH)
    guarded.plain.methods[PATH].start(call, BytesValue(value=b"x").SerializeToString())
    guarded.plain.settle()
    assert call.status == (0, "")


def test_waiting_for_a_change_needs_read_permission():
    def wait(call, request):
        yield from call.wait_for_change(request.value, after=1)
        return BytesValue()

    guarded = Guarded()
    guarded.enable()
    serve(guarded.plain, wait, access=Access.USER)
    assert guarded.call(PATH, BytesValue(value=b"k"), "writer").status == status(errors.PermissionDenied)
    waiting = guarded.call(PATH, BytesValue(value=b"k"), "reader")
    assert waiting.status is None
    guarded.call(PUT, pb.PutRequest(key=b"k"), "writer")
    assert waiting.status == (0, "")


def test_cancelled_handler_releases_its_watcher_and_can_clean_up():
    def hold(call, request):
        put = yield from call.request(pb.PutRequest(key=b"k"))
        try:
            yield from call.wait_for_change(b"other", after=put.header.revision)
        finally:
            call.clean_up(pb.DeleteRangeRequest(key=b"k"))
            call.clean_up(pb.DeleteRangeRequest())

    plain = PlainMember()
    logged = serve(plain, hold)
    call = plain.start(PATH, BytesValue())
    plain.settle()
    assert (plain.call(RANGE, pb.RangeRequest(key=b"k")).count, sum(plain.member.hub.counts)) == (1, 1)
    call.cancel()
    plain.settle()
    assert (plain.call(RANGE, pb.RangeRequest(key=b"k")).count, sum(plain.member.hub.counts)) == (0, 0)
    assert logged == [("service_clean_up_failed", errors.EmptyKey.text)]


def test_streaming_handler_waits_for_a_slow_client():
    def count(call, request):
        for number in range(3):
            yield from call.send(BytesValue(value=b"%d" % number))

    plain = PlainMember()
    serve(plain, count, streaming=True)
    call = PlainCall(PATH, room=1)
    plain.methods[PATH].start(call, b"")
    assert (len(call.sent), call.status) == (1, None)
    call.drain()
    assert (len(call.sent), call.status) == (3, (0, ""))


@pytest.mark.parametrize(
    "step", [lambda call: call.request(pb.RangeRequest(key=b"k")), lambda call: call.send(BytesValue())]
)
def test_handler_whose_waits_end_immediately_shares_the_turns(step):
    steps = []

    def spin(call, request):
        for number in range(1000):
            yield from step(call)
            steps.append(number)

    plain = PlainMember()
    serve(plain, spin, streaming=True)
    call = plain.start(PATH, BytesValue())
    assert len(steps) < 100
    plain.settle()
    assert (len(steps), call.status) == (1000, (0, ""))


def test_streaming_handler_cannot_return_a_message():
    plain = PlainMember()
    logged = serve(plain, lambda call, request: request, streaming=True)
    assert plain.fails(PATH, BytesValue())[0] == errors.StatusCode.INTERNAL
    assert "must `send`" in logged[0][1]


@pytest.mark.parametrize(("survive", "expected"), [(True, (0, "")), (False, status(errors.AuthOldRevision))])
def test_long_read_is_repeated_after_an_auth_change_if_the_token_is_still_valid(survive, expected):
    def count(call, request):
        yield from call.request(pb.RangeRequest(key=b"k", range_end=b"l"))
        return request

    guarded = Guarded(survive=survive)
    plain = guarded.plain
    for number in range(20 * SLICE_KEYS):
        plain.start(PUT, pb.PutRequest(key=b"k%d" % number))
        if number % 1000 == 0:
            plain.settle()
    guarded.enable()
    serve(plain, count, access=Access.USER)
    call = plain.start(PATH, BytesValue(), guarded.metadata("reader"))
    assert call.status is None
    guarded.ask("RoleAdd", pb.AuthRoleAddRequest(name="unrelated"), "root")
    assert call.status == expected


def raises(call, request):
    yield from call.request(pb.PutRequest(key=b"k"))
    raise KeyError("secret detail")


def forgets_yield_from(call, request):
    yield call.request(pb.PutRequest(key=b"k"))


def returns_nothing(call, request):
    yield from call.request(pb.PutRequest(key=b"k"))


def sends_a_foreign_request(call, request):
    yield from call.request(request)


def forgets_to_wait(call, request):
    call.request(pb.PutRequest(key=b"k"))
    return request


def polls_without_waiting(call, request):
    while True:
        yield from call.request(pb.RangeRequest(key=b"k"))
        call.sleep(0.1)


def raises_with_bytes(call, request):
    yield from call.request(pb.PutRequest(key=b"k"))
    raise errors.StatusError(errors.StatusCode.NOT_FOUND, b"k")


def raises_with_a_foreign_code(call, request):
    yield from call.request(pb.PutRequest(key=b"k"))
    raise errors.StatusError("NOT_FOUND", "k")


def sends_on_a_unary_method(call, request):
    yield from call.send(request)
    return request


def sleeps_for_nan(call, request):
    yield from call.sleep(float("nan"))


def waits_for_a_text_key(call, request):
    yield from call.wait_for_change("k", after=1)


@pytest.mark.parametrize(
    ("handle", "cause"),
    [
        (raises, "secret detail"),
        (forgets_yield_from, "yield from"),
        (returns_nothing, "not a protobuf message"),
        (sends_a_foreign_request, "not the request of a unary RPC"),
        (forgets_to_wait, "`call.request(...)` has no effect"),
        (polls_without_waiting, "`call.sleep(...)` has no effect"),
        (raises_with_bytes, "needs a StatusCode"),
        (raises_with_a_foreign_code, "needs a StatusCode"),
        (sends_on_a_unary_method, "streaming=True"),
        (sleeps_for_nan, "nan"),
        (waits_for_a_text_key, "bytes"),
    ],
)
def test_bug_in_a_handler_fails_only_its_call(handle, cause):
    plain = PlainMember()
    logged = serve(plain, handle)
    broken, other = plain.start(PATH, BytesValue()), plain.start(PUT, pb.PutRequest(key=b"other"))
    plain.settle()
    assert other.status == (0, "")
    assert broken.status[0] == errors.StatusCode.INTERNAL
    assert cause not in broken.status[1]
    [(event, error)] = logged
    assert event == "service_failed"
    assert cause in error.splitlines()[-1]


async def is_async(call, request):
    yield request


@pytest.mark.parametrize(
    ("declared", "problem"),
    [
        ([ServiceMethod(PUT, BytesValue, write)], "belongs to the kernel"),
        ([ServiceMethod("/v3lockpb.Lock/Lock", BytesValue, write)], "another plugin"),
        ([ServiceMethod("example.Service/Method", BytesValue, write)], "not a gRPC path"),
        ([ServiceMethod(PATH, write, BytesValue)], "protobuf message class"),
        ([ServiceMethod(PATH, BytesValue, is_async)], "cannot be an async generator"),
        ([ServiceMethod(PATH, BytesValue, write, access="user")], "Access"),
        ([ServiceMethod(PATH, BytesValue, write, on_learners=True)], "OnLearners"),
        (None, "not iterable"),
    ],
)
def test_invalid_declaration_is_refused(declared, problem):
    plugin = ServicesPlugin("mine", "", lambda options: declared)
    with pytest.raises(PluginError, match=f"'mine' cannot be opened: .*{problem}"):
        open_services(NodeConfig(services=[plugin]), Plugins(), QuietLog())


def test_default_plugin_may_be_selected_again():
    once = open_services(NodeConfig(), Plugins(), QuietLog())
    again = open_services(NodeConfig(services="health"), Plugins(), QuietLog())
    assert [each.path for each in again] == [each.path for each in once]


@pytest.mark.parametrize("first", [pb.PutRequest(key=b"k"), pb.PutRequest(), pb.RangeRequest(key=b"k")])
@pytest.mark.parametrize("is_suspended", [False, True])
def test_call_that_has_written_does_not_invite_a_retry(first, is_suspended):
    def handle(call, request):
        with suppress(errors.EmptyKey):
            yield from call.request(first)
        if is_suspended:
            yield from call.sleep(60)
        raise errors.RequestTooManyRequests

    plain = PlainMember()
    serve(plain, handle)
    call = plain.start(PATH, BytesValue())
    plain.settle()
    plain.member.end_streams(errors.NoLeader())
    assert errors.from_status(*call.status).retry_safe == (not plain.call(RANGE, pb.RangeRequest(key=b"k")).count)
