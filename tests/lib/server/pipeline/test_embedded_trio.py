"""Under trio, an embedded Get and a plain Put have fast paths that do not use the member's methods."""

import pytest
import trio

import trimaran
from trimaran.api.errors import PermissionDenied
from trimaran.hooks.policy import Outcome, allow


def test_gets_and_plain_puts_are_authorized_and_observed():
    events = []

    def own_prefix(principal, action):
        return allow() if action.within(b"app/") else None

    async def main():
        async with trimaran.open_node(storage="memory", authorization=[own_prefix], observers=[events.extend]) as node:
            await node.put("app/k", b"v")
            assert (await node.get("app/k")).value == b"v"
            with pytest.raises(PermissionDenied):
                await node.put("other", b"v")
            with pytest.raises(PermissionDenied):
                await node.get("other")

    trio.run(main)
    assert [event.outcome for event in events] == [Outcome.OK] * 2 + [Outcome.DENIED] * 2
