"""Empty schemas as earlier releases created them, from their recorded dumps."""

import re
import tempfile
from pathlib import Path

from tests.compatibility.released import samples
from tests.compatibility.released.recorded import unpack

CLUSTER_ID = 77
#: The release that has recorded each format. Its format 4 has no hash chain yet.
_RELEASES = {3: "5aff342", 4: "401bb02"}


def create_old_schema(postgres, name, number):
    """It has the functions through which that release's members wrote, so tests can fill it as they would have."""
    with tempfile.TemporaryDirectory() as target:
        folder = unpack(_RELEASES[number], "postgresql", Path(target))
        dump = folder / "dump.sql"
        dump.write_text(re.sub(r"\btrimaran\b", name, dump.read_text()))
        samples.load_database(postgres, folder)
    postgres.sql(f"TRUNCATE {name}.batches, {name}.snapshots, {name}.snapshot_parts, {name}.members, {name}.letters")
    postgres.sql(f"UPDATE {name}.head SET cluster = {CLUSTER_ID}, term = 0, leader = 0, trimmed = 0")
