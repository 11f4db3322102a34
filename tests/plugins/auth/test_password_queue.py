"""The order in which waiting passwords are checked."""

import threading
from functools import partial
from types import SimpleNamespace

import trio

from trimaran.runtime.access.passwords import PasswordChecks
from trimaran.runtime.base.system import SYSTEM


class ManualWorker(list):
    def submit(self, job, done):
        self.append(lambda: done(job()))


def finished_after(*steps, cancelled=""):
    """A step is a login with that password, or the number of a thread that runs one job.

    The callers in `cancelled` leave once their logins wait.
    """
    workers, finished, left = [ManualWorker(), ManualWorker()], {}, set()

    async def main():
        SYSTEM.set(SimpleNamespace(worker=lambda _name, number: workers[int(number)]))
        opened = SimpleNamespace(passwords=SimpleNamespace(verify=bytes.__eq__), elsewhere=None)
        checks = PasswordChecks(opened, SimpleNamespace(in_turn=lambda work: work()), None, None)
        for step in steps:
            if isinstance(step, str):
                checks.verify(
                    "user", b"e", step.encode(), partial(finished.setdefault, step), partial(left.__contains__, step)
                )
                left.update({step} & set(cancelled))
            else:
                workers[step].pop(0)()

    trio.run(main)
    assert [password for password, matches in finished.items() if matches is True] == ["e"]
    return "".join(finished)


def test_a_backlog_starves_neither_the_newest_login_nor_the_oldest():
    assert finished_after(*"abcdef", 1, 0, 1, 0, 1, 0) == "abcfde"


def test_a_hung_check_delays_no_other():
    assert finished_after(*"abcd", 1, 1, 1, "e", 1) == "acde"


def test_callers_that_have_left_take_no_turn():
    assert finished_after(*"abcdef", 1, 1, cancelled="cd") == "acde"


def test_closing_does_not_wait_for_a_hung_check(monkeypatch):
    monkeypatch.setattr("trimaran.runtime.access.passwords.CLOSE_S", 0)
    released, finished = threading.Event(), []

    async def main():
        opened = SimpleNamespace(passwords=SimpleNamespace(hash=lambda _: released.wait(60)), elsewhere=None)
        checks = PasswordChecks(opened, SimpleNamespace(in_turn=lambda work: work()), None, None)
        checks.hash(b"secret", finished.append)
        await checks.close()

    trio.run(main)
    released.set()
    assert finished == []
