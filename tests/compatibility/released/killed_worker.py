"""The sample of a killed process with a permit, a job that has failed, a delayed one, and one from `enqueue_once`.

A release runs this module to write it.
"""

import json
import os
import sys
from contextlib import suppress
from pathlib import Path

import trimaran
from tests.compatibility.released.shared_store import FAR_S

SAMPLE = "worker"


def work_queue(store):
    return store.work_queue("work", retry_delay_s=FAR_S, retry_delay_max_s=FAR_S)


def write(folder):
    with trimaran.open_node_blocking(data_dir=folder / "data") as node:
        queue = work_queue(node)
        expected = {"failed": queue.enqueue(b"failed")}
        with suppress(ZeroDivisionError), queue.take():
            raise ZeroDivisionError
        expected["delayed"] = queue.enqueue(b"delayed", delay_s=FAR_S)
        expected["once"] = queue.enqueue_once("key", b"once", within_s=FAR_S)
        (folder / "expected.json").write_text(json.dumps(expected))
        with node.semaphore("slots", 2, ttl_s=FAR_S, label="worker"):
            os._exit(0)


if __name__ == "__main__":
    write(Path(sys.argv[1]))
