"""The sample of a shared store: expiring keys, a periodic job and delayed jobs. A release runs this module to write it."""

import sys
import threading

import trimaran

SAMPLE = "shared"
#: The longest period and delay, about 31 years.
FAR_S = 10**9


def write(directory):
    with trimaran.open_store_blocking(directory) as store:
        ran = threading.Event()
        job = store.periodic("report", FAR_S, ran.set, label="worker")  # the default would record the host name
        ran.wait()
        job.stop()
        store.work_queue("mail").enqueue(b"later", delay_s=FAR_S)
        store.work_queue("mail").enqueue(b"due", delay_s=1)
        store.put("kept", b"v", ttl_s=FAR_S)
        store.increment("counted", 7, ttl_s=FAR_S)
        store.put("expired", b"v", ttl_s=2)


if __name__ == "__main__":
    write(sys.argv[1])
