"""The sample of a directory with an ID and recorded protections, and of the archive that it has claimed."""

import sys
from pathlib import Path

import trimaran

SAMPLE = "owned"


def opened(folder, name="data"):
    return trimaran.open_store_blocking(
        folder / name,
        backup_url=str(folder / "archive"),
        backup_restore=True,
        admission="limits",
        plugin_options={"admission.limits": {"max_leases": 100}},
    )


def write(folder):
    (folder / "archive").mkdir(parents=True)
    with opened(folder) as store:
        store.increment("starts")


if __name__ == "__main__":
    write(Path(sys.argv[1]))
