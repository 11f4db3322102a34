"""The sample of a closed store with a saved index. A release runs this module to write it."""

import sys
from pathlib import Path
from unittest import mock

import trimaran
from trimaran.runtime.storage import saved_index

SAMPLE = "indexed"
VERSIONS = [b"%d" % number for number in range(20)]


def write(folder):
    with (
        mock.patch.object(saved_index, "OLD_VERSIONS_MIN", 1),  # keeps the sample small
        trimaran.open_node_blocking(data_dir=folder) as node,
    ):
        for value in VERSIONS:
            node.put("k", value)
        node.put("deleted", b"v")
        node.delete("deleted")


if __name__ == "__main__":
    write(Path(sys.argv[1]))
