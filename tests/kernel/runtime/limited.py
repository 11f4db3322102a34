"""Runs a test of starting members, which would wait forever after a fault."""

import trio


def run(main):
    async def limited():
        with trio.fail_after(30):
            await main()

    trio.run(limited)
