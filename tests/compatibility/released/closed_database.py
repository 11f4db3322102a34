"""The sample of a closed store over PostgreSQL, with deadlines by the database's clock.

A release runs this module to write it to a database, which is then dumped.
"""

import json
import sys
import time
from pathlib import Path

import trimaran

SAMPLE = "closed-postgresql"
TTL_S = 100 * 365 * 24 * 3600


def opened(dsn):
    return trimaran.open_node_blocking(order="postgresql", order_option={"dsn": dsn})


def write(folder, dsn):
    folder.mkdir()
    with opened(dsn) as node:
        node.put("expiring", b"", ttl_s=TTL_S)
        node.put("leased", b"", lease=node.lease_grant(TTL_S).id)
    (folder / "expected.json").write_text(json.dumps({"closed_at": time.time()}))


if __name__ == "__main__":
    write(Path(sys.argv[1]), sys.argv[2])
