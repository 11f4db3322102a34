"""A script that kills the program of `trimaran lock` if the command cannot, because it is dead or paused.

Each line of its input has a deadline by `time.monotonic`, and process groups. It kills them at the latest line's
deadline, or when the input ends. It imports only the standard library.
"""

import os
import select
import signal
import sys
import time
from contextlib import suppress


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # systemd signals every process of a service
    groups: list[bytes] = []
    with open(sys.stdin.fileno(), "rb", buffering=0) as pipe:
        for line in pipe:
            deadline, *groups = line.split()
            if not select.select([pipe], [], [], max(0, float(deadline) - time.monotonic()))[0]:
                break
    for group in groups:
        with suppress(OSError):
            os.killpg(int(group), signal.SIGKILL)


if __name__ == "__main__":
    main()
