"""An inventory that never oversells: optimistic transactions over a stock and the orders that draw on it.

Each order reads the stock, decides, and writes stock and order together, if the stock is still what was read. Who comes
second reads again. No locks, so nobody who dies holds one.

Run it: python docs/examples/inventory.py
"""

# ruff: noqa: T201 - it is run to be read

from __future__ import annotations

import tempfile

import trio

import trimaran
from trimaran import Key, Put
from trimaran.client import Client


class SoldOut(Exception):
    """There is not enough left."""


async def stock_up(client: Client, item: str, count: int) -> None:
    await client.put(f"stock/{item}", str(count).encode())


async def order(client: Client, order_id: str, item: str, count: int) -> int:
    """Take `count` of an item for an order; returns what is left. An order that exists is not taken twice.

    Raises SoldOut.
    """
    stock_key, order_key = f"stock/{item}", f"orders/{order_id}"
    while True:
        stock = await client.get(stock_key)
        left = (int(stock.value) if stock else 0) - count
        if stock is None or left < 0:
            raise SoldOut(item)
        done = await client.txn(
            compare=[Key(stock_key).mod_revision == stock.mod_revision, Key(order_key).missing],
            success=[Put(stock_key, str(left).encode()), Put(order_key, f"{count} {item}".encode())],
        )
        if done:
            return left
        if await client.get(order_key) is not None:
            return left + count  # an earlier try of ours, whose response was lost


async def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        async with trimaran.open_node(data_dir=folder, storage="memory") as node:
            await stock_up(node, "lamp", 25)
            refused: list[str] = []

            async def buyer(name: str) -> None:
                try:
                    await order(node, name, "lamp", 2)
                except SoldOut:
                    refused.append(name)

            async with trio.open_nursery() as nursery:
                for n in range(20):
                    nursery.start_soon(buyer, f"buyer-{n}")
            left = await node.get("stock/lamp")
            sold = await node.get_prefix("orders/", count_only=True)
            assert left is not None
            print(f"{sold.count} orders of 2 lamps, {len(refused)} refused, {int(left.value)} left")
            before = left.mod_revision
            await stock_up(node, "lamp", 5)
            first = await order(node, "reader", "lamp", 1)
            again = await order(node, "reader", "lamp", 1)
            print(f"the same order sent twice takes once: {first} left, then {again}")
            history = await node.get("stock/lamp", revision=before)
            assert history is not None
            print(f"as of revision {before} there was {int(history.value)}")


if __name__ == "__main__":
    trio.run(main)
