"""Takes a restore to members on other machines: a folder to copy, with a script for the steps of restoring.py.

Invariants: either step can be interrupted or repeated, and does nothing once the member has been switched. A new
machine also gets the member's other files, but none is replaced: a key there may be the only one for the old data.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import LOG_LINK
from trimaran.disk.listing import is_system_file, matching
from trimaran.file_status import is_file
from trimaran_cli.deployment.changes import scp_target, write_all
from trimaran_cli.deployment.directory import read_text, shell_word
from trimaran_cli.deployment.existing import MemberFolder
from trimaran_cli.deployment.plan import CONFIG_FILE, LOG_FILE, RESTORED_FOLDER
from trimaran_settings.config_file import RESTORE_MARK

_STEPS: Final = f"""\
set -eu
cd "$(dirname "$0")"
fail() {{ echo "Error: $1" >&2; exit 1; }}
put_in_place() {{ cp -p "$1" next.toml; sync; mv next.toml ../{CONFIG_FILE}; sync; }}
[ ! -e switched ] || {{ rm -rf files; echo "Done. This member has already been switched."; exit 0; }}
for lock in ../{LOG_FILE} "$data/lock"; do
  [ ! -e "$lock" ] || ! command -v flock >/dev/null || flock -n "$lock" true || fail "stop the member first"
done
case $1 in
  prepare)
    if [ ! -e prepared ] && [ ! -e ready ]; then
      is_complete || fail "the copy is incomplete: repeat it"
      for file in files/*; do
        [ ! -f "$file" ] || [ -e "../${{file#*/}}" ] || {{ cp -p "$file" next; sync; mv next "../${{file#*/}}"; }}
      done
      # Under other names, so that a repeated and interrupted copy cannot damage them.
      cp -p marked.toml waiting.toml
      cp -p restored.toml ready.toml
      sync  # once `ready` exists, nothing is checked or copied again
      [ ! -d data ] || mv data ready
    fi
    put_in_place waiting.toml
    touch prepared
    rm -rf files ;;
  switch)
    [ -e prepared ] || fail "first run the step 'prepare' for every member"
    if [ -d ready ]; then
      [ ! -e "$wal" ] || {{ mkdir -p "$data"; mv "$wal" "$data/wal"; }}
      [ -z "$wal" ] || [ ! -L "$data/{LOG_LINK}" ] || ln -sfn wal "$data/{LOG_LINK}"
      number=1
      while [ -e "$data.old.$number" ]; do number=$((number + 1)); done
      [ ! -e "$data" ] || mv "$data" "$data.old.$number"
      mv ready "$data"
    fi
    [ -z "$wal" ] || {{ [ ! -e "$data/wal" ] || mv "$data/wal" "$wal"; ln -sfn "$wal" "$data/{LOG_LINK}"; }}
    put_in_place ready.toml
    touch switched ;;
  *) fail "the steps are 'prepare' and 'switch'" ;;
esac
echo Done.
"""


def parcel_of(member: MemberFolder, label: str) -> Path:
    """The path of a member's restored data. It is outside the member's folder, which may be copied again later."""
    return member.folder.parents[1] / RESTORED_FOLDER / member.name / f"restore-{label}"


def write_steps(member: MemberFolder, parcel: Path) -> None:
    text = read_text(member.file)
    write_all({parcel / "restored.toml": text, parcel / "marked.toml": f"{RESTORE_MARK} = true\n{text}"})
    for path in matching(member.folder, "[!.]*"):
        if is_file(path) and not is_system_file(path.name) and not path.name.startswith((CONFIG_FILE, LOG_FILE)):
            write_all({parcel / "files" / path.name: read_text(path)})
    sizes = " &&\n".join(
        f"  [ $(wc -c < {shell_word(path.relative_to(parcel))}) -eq {path.stat().st_size} ]"
        for path in matching(parcel, "**/*")
        if is_file(path) and not is_system_file(path.name)
    )
    wal = f"../{shlex.quote(member.config.wal_dir.name)}" if member.config.wal_dir else ""
    script = (
        f"wal={wal}\ndata=../{shlex.quote(member.data_dir.name)}\nis_complete() {{\n{sizes}\n}} 2>/dev/null\n{_STEPS}"
    )
    write_all({parcel / "steps.sh": f"{{\n{script}}}\n"})  # in braces, a truncated script does not run


def instructions(members: Sequence[MemberFolder], label: str) -> Iterator[str]:
    def step(member: MemberFolder, name: str) -> str:
        return f"ssh {member.host} sh {member.name}/{parcel_of(member, label).name}/steps.sh {name}"

    yield "Copy the restore to every machine. This also keeps the old members from starting:"
    for each in members:
        copy = f"scp -rp {shell_word(parcel_of(each, label))} {scp_target(each.host, each.name + '/')}"
        yield f"  ssh {each.host} mkdir -p -m 700 {each.name} && {copy} && {step(each, 'prepare')}"
    yield "Once all of those have printed 'Done', switch the members to it:"
    yield from (f"  {step(each, 'switch')}" for each in members)
    yield f"Once the members serve, delete {members[0].folder.parents[1] / RESTORED_FOLDER}: it has copies of their data and keys."
