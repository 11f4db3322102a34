# ruff: noqa: T201 - progress output helps to locate a failure
"""OpenStack's tooz over etcd3gw: locks, groups and leaders. Run as `with_tooz.py PORT`."""

from __future__ import annotations

import sys

from tooz import NotImplemented as NotSupported
from tooz import coordination

URL = f"etcd3+http://127.0.0.1:{sys.argv[1]}?timeout=5"


def started(name: bytes) -> coordination.CoordinationDriver:
    coordinator = coordination.get_coordinator(URL, name)
    coordinator.start(start_heart=True)
    return coordinator


one, two = started(b"one"), started(b"two")


def locks() -> None:
    lock, other = one.get_lock(b"tooz-lock"), two.get_lock(b"tooz-lock")
    assert lock.acquire()
    assert not other.acquire(blocking=False)
    assert one.heartbeat()
    assert lock.release()
    assert other.acquire(blocking=False)
    assert other.release()
    with lock:
        assert lock.acquired


def groups() -> None:
    one.create_group(b"tooz-group").get()
    try:
        two.create_group(b"tooz-group").get()
    except coordination.GroupAlreadyExist:
        pass
    else:
        raise AssertionError("a group was made twice")
    one.join_group(b"tooz-group", b"capable").get()
    two.join_group(b"tooz-group").get()
    assert set(one.get_members(b"tooz-group").get()) == {b"one", b"two"}
    assert b"tooz-group" in set(two.get_groups().get())
    assert one.get_member_capabilities(b"tooz-group", b"one").get() == b"capable"
    seen: list[object] = []
    one.watch_join_group(b"tooz-group", seen.append)
    one.watch_leave_group(b"tooz-group", seen.append)
    one.run_watchers()
    two.leave_group(b"tooz-group").get()
    one.run_watchers()
    assert [type(event).__name__ for event in seen][-1] == "MemberLeftGroup"
    one.leave_group(b"tooz-group").get()
    one.delete_group(b"tooz-group").get()


def leaders() -> None:
    """Leader election is optional for a driver; if the driver has it, it must work."""
    try:
        one.watch_elected_as_leader(b"tooz-leaders", lambda event: None)
    except (NotSupported, NotImplementedError):
        print("(leaders are not supported by the driver)")
        return
    one.create_group(b"tooz-leaders").get()
    one.join_group(b"tooz-leaders").get()
    one.run_watchers()
    assert one.get_leader(b"tooz-leaders").get() == b"one"


for part in (locks, groups, leaders):
    part()
    print(part.__name__)
one.stop()
two.stop()
