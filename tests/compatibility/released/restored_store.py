"""The sample of a restored store with a base for fencing tokens, its snapshot, and a restore that has never started.

A release runs this module to write it.
"""

import json
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import trimaran

SAMPLE = "restored"


def snapshot(*words):
    """In a process of the same release, which has the same flags and variables."""
    python = [sys.executable, *["-S"] * sys.flags.no_site]
    subprocess.run([*python, "-m", "trimaran", "snapshot", *words], check=True, stdout=subprocess.DEVNULL)


def token_and_base(directory):
    with trimaran.open_node_blocking(data_dir=directory) as node, node.lock("lock", label="worker") as held:
        return held.fencing_token, held.fencing_token - node.get(held.key).create_revision


def write(folder):
    folder.mkdir()
    with TemporaryDirectory() as name:
        original, saved = Path(name, "data"), Path(name, "snapshot.db")
        token_and_base(original)
        snapshot("save", saved, "--endpoints", original)
        for target in ("data", "unused"):
            snapshot("restore", saved, "--data-dir", folder / target)
    token, base = token_and_base(folder / "data")
    snapshot("save", folder / "snapshot.db", "--endpoints", folder / "data")
    (folder / "expected.json").write_text(json.dumps({"token": token, "base": base}))


if __name__ == "__main__":
    write(Path(sys.argv[1]))
