"""Broken or hostile requests and tokens, while auth is on: each ends with a status, and invalid ones change nothing."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.kernel.member.auth_fakes import Guarded
from tests.kernel.member.plain import PlainCall
from tests.lib.server.services.access_table import TABLE
from tests.system.fuzz.targets import CODES
from trimaran.api.services import RPCS

BODIES = [(path, request.SerializeToString()) for path, request, _ in TABLE]
#: What a client may send in place of a token; none of these is a valid one.
TOKENS = st.one_of(
    st.none(),
    st.sampled_from(
        ["", "Bearer ", "bearer", "root", "root@", "root@1", "@", "root@18446744073709551615", "\0", "é" * 3_000]
    ),
    st.text(max_size=30),
)


@st.composite
def bodies(draw: Any) -> tuple[str, bytes]:
    """A request of some RPC: cut short, with some bytes replaced, or sent to another RPC."""
    path, body = draw(st.sampled_from(BODIES))
    if draw(st.booleans()):
        path = draw(st.sampled_from(BODIES))[0]
    at = draw(st.integers(0, len(body)))
    replaced = draw(st.binary(max_size=4))
    return path, body[:at] + replaced + body[at + draw(st.integers(0, 6)) :]


@given(st.lists(st.tuples(bodies(), TOKENS, st.sampled_from(["token", "authorization"])), min_size=1, max_size=8))
@settings(max_examples=150, deadline=None)
def test_unauthenticated_requests_change_nothing(
    requests: list[tuple[tuple[str, bytes], str | None, str]],
) -> None:
    guarded = Guarded()
    guarded.enable()
    machine = guarded.plain.machine
    before = machine.store.revision, machine.auth.revision, machine.auth.enabled, len(machine.lessor)
    calls = []
    for (path, body), token, field in requests:
        call = PlainCall(path, {} if token is None else {field: token})
        calls.append(call)
        if RPCS[path].client_streaming:
            handler = guarded.plain.methods[path].start(call)
            if call.status is None:
                handler.on_message(body)
            if call.status is None:
                handler.on_half_close()
        else:
            guarded.plain.methods[path].start(call, body)
    guarded.plain.settle()
    guarded.plain.run(0.5)
    for call in calls:
        if call.status is None:  # a watch stream stays open after it has refused a watch
            assert call.path.endswith("/Watch")
        else:
            assert call.status[0] in CODES
    assert (machine.store.revision, machine.auth.revision, machine.auth.enabled, len(machine.lessor)) == before
