"""Importing this module makes SIGTERM end a container's first process, as it ends any other.

The kernel discards signals for which process 1 has no handler. `trimaran serve` installs its own only after its imports.
"""

import os
import signal
from contextlib import suppress

if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
    with suppress(ValueError):  # not the main thread, so not the command
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))
