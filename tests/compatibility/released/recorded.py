"""The samples of data that each release has stored, in COMMIT.tar.gz (record.py)."""

import subprocess
from pathlib import Path

from tests.compatibility.released.released_build import RELEASES

#: The first release with each sample, if that is not the very first.
_FIRST = {
    "wal-dir": "5aff342",
    "postgresql": "5aff342",
    "encrypted": "401bb02",
    "queue": "e6e00c6",
    "closed": "2e27791",
    "shared": "150a9ec",
    "owned": "f73f774",
    "ordered": "35e2a42",
    "indexed": "596134e",
    "limited": "596134e",
    "closed-postgresql": "596134e",
}
#: The next release will be the first with these.
_UNRECORDED = ("worker", "restored", "django")
#: A cluster was recorded for each cluster version, and for each release since 0.8.0.
_WITHOUT_CLUSTER = ("e6e00c6", "150a9ec", "74990f9", "f73f774")


def releases_since(first):
    commits = list(RELEASES)
    return commits[commits.index(first) :]


def releases_with(sample):
    if sample in _UNRECORDED:
        return []
    if sample == "cluster":
        return [release for release in RELEASES if release not in _WITHOUT_CLUSTER]
    return releases_since(_FIRST[sample]) if sample in _FIRST else list(RELEASES)


def unpack(release, sample, target):
    """Extract a sample into the directory `target`, and return its folder."""
    archive = Path(__file__).with_name(f"{release}.tar.gz")
    subprocess.run(["tar", "-xzf", archive, "-C", target, f"./{sample}"], check=True)
    return target / sample
