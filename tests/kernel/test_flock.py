import errno
import os
from unittest.mock import Mock

import pytest

from trimaran.flock import try_lock, unlock


@pytest.fixture
def opened_twice(tmp_path):
    with (tmp_path / "lock").open("wb") as one, (tmp_path / "lock").open("wb") as other:
        yield one.fileno(), other.fileno()


@pytest.mark.parametrize("is_first_shared", [False, True])
@pytest.mark.parametrize("is_second_shared", [False, True])
def test_only_shared_locks_are_held_together(opened_twice, is_first_shared, is_second_shared):
    one, other = opened_twice
    assert try_lock(one, is_shared=is_first_shared)
    assert try_lock(other, is_shared=is_second_shared) == (is_first_shared and is_second_shared)


def test_unlocking_does_not_wait_for_copies_of_the_descriptor(opened_twice):
    one, other = opened_twice
    with open(os.dup(one), "wb") as copy:
        assert try_lock(copy.fileno())
        unlock(one)
        assert try_lock(other)


def test_conflict_on_a_network_file_system_is_not_an_error(opened_twice, monkeypatch):
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=OSError(errno.EACCES, "Permission denied")))
    assert not try_lock(opened_twice[0])
