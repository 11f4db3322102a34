"""What the tests of tasks share."""

import functools

import trio

from trimaran_testing.recording import KeptLog


def under_trio(test):
    @functools.wraps(test)
    def run(*arguments, **keywords):
        async def main():
            with trio.fail_after(120):
                await test(*arguments, **keywords)

        trio.run(main)

    return run


async def until(condition):
    while not condition():
        await trio.sleep(0.01)


class Log(KeptLog):
    def of(self, event):
        return [values for name, values in list(self.lines) if name == event]

    async def wait(self, event, times=1):
        await until(lambda: len(self.of(event)) >= times)
        return self.of(event)


class Lender:
    """A task that lends its client to the test."""

    __name__ = "probe"

    def __init__(self):
        self.clients = []

    async def __call__(self, client):
        self.clients.append(client)
        await trio.sleep_forever()

    async def client(self):
        await until(lambda: self.clients)
        return self.clients[-1]


def metric(node, name, *labels):
    (family,) = [each for each in node.figures() if each.name == name]
    return dict(family.samples)[labels]


async def enable_auth(client):
    await client.auth.user_add("root", no_password=True)
    await client.auth.user_grant_role("root", "root")
    await client.auth.enable()
