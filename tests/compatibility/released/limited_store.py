"""The sample of a closed store with a recorded quota and retention. A release runs this module to write it."""

import sys
from pathlib import Path

import trimaran

SAMPLE = "limited"
LIMITS = {"quota_backend_bytes": 10**7, "auto_compaction_retention": "1h"}


def write(folder):
    with trimaran.open_node_blocking(data_dir=folder, **LIMITS) as node:
        node.put("k", b"v")


if __name__ == "__main__":
    write(Path(sys.argv[1]))
