"""The samples of data that each release has stored, in COMMIT.tar.gz (record.py)."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.build import REPOSITORY
from tests.compatibility.released.released_build import RELEASES
from tests.servers import child_environment

THIS_BUILD = "this build"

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
#: The last release without each sample, for those that were added before their first release had a commit.
_LAST_WITHOUT = {"worker": "596134e", "restored": "596134e", "django": "596134e"}
#: A cluster was recorded for each cluster version, and for each release since 0.8.0.
_WITHOUT_CLUSTER = ("e6e00c6", "150a9ec", "74990f9", "f73f774")


def releases_since(first):
    commits = list(RELEASES)
    return commits[commits.index(first) :]


def releases_with(sample):
    if sample in _LAST_WITHOUT:
        return releases_since(_LAST_WITHOUT[sample])[1:]
    if sample == "cluster":
        return [release for release in RELEASES if release not in _WITHOUT_CLUSTER]
    return releases_since(_FIRST[sample]) if sample in _FIRST else list(RELEASES)


def unpack(release, sample, target):
    """Extract a sample into the directory `target`, and return its folder."""
    archive = Path(__file__).with_name(f"{release}.tar.gz")
    subprocess.run(["tar", "-xzf", archive, "-C", target, f"./{sample}"], check=True)
    return target / sample


def written_by_each_release(writer):
    """Gives a test the arguments of `written_sample`. `writer` is the module that writes a sample."""
    releases = [*releases_with(writer.SAMPLE), THIS_BUILD]
    return pytest.mark.parametrize(("writer", "release"), [(writer, each) for each in releases], ids=releases)


def written_sample(writer, release, target):
    """Like `unpack`, but this build writes its sample now, and in another place, as if that were recorded."""
    if release != THIS_BUILD:
        return unpack(release, writer.SAMPLE, target)
    original = target / "original"
    run(writer, original)
    return shutil.copytree(original, target / writer.SAMPLE, ignore=shutil.ignore_patterns("trimaran.run"))


def run(writer, *arguments):
    command = [sys.executable, "-m", writer.__name__, *arguments]
    subprocess.run(command, cwd=REPOSITORY, env=child_environment(), check=True)
