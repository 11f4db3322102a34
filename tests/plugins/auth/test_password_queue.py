"""The order in which waiting passwords are checked."""

from types import SimpleNamespace

import trio

from trimaran.runtime.base.system import SYSTEM
from trimaran_users.passwords import PasswordChecks


class ManualWorker(list):
    def submit(self, job, done):
        self.append(lambda: done(job()))


def test_a_backlog_starves_neither_the_newest_login_nor_the_oldest():
    workers, finished = [ManualWorker(), ManualWorker()], []

    async def main():
        SYSTEM.set(SimpleNamespace(worker=lambda _name, number: workers[int(number)]))
        opened = SimpleNamespace(passwords=SimpleNamespace(verify=bytes.__eq__), elsewhere=None)
        checks = PasswordChecks(opened, SimpleNamespace(in_turn=lambda work: work()), None, None)
        for number in range(6):
            checks.verify("user", b"4", b"%d" % number, lambda matches, n=number: finished.append((n, matches)))
        for worker in workers * 3:
            worker.pop(0)()

    trio.run(main)
    assert finished == [(0, False), (5, False), (1, False), (4, True), (2, False), (3, False)]
