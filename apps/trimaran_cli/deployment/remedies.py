"""The commands that are printed for a damaged member. Each keeps the present data, and is safe to repeat.

A member on its own machine does not know where the cluster's directory is, so its commands are to be run in that directory.
"""

from __future__ import annotations

import re
import secrets
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from trimaran.disk.listing import matching
from trimaran.failures import StartupError
from trimaran.file_status import exists, seems
from trimaran_cli.deployment.changes import scp_target, unused_name
from trimaran_cli.deployment.directory import shell_word
from trimaran_cli.deployment.existing import MemberFolder, read_toml
from trimaran_cli.deployment.plan import CONFIG_FILE, PROFILE, REMOVED_FOLDER, RESTORED_FOLDER
from trimaran_settings.plugin_files import loader_for

_ELSEWHERE: Final = ", in the directory that `cluster init` created"
#: There is no advice for a member whose configuration is invalid.
_INVALID: Final = (OSError, ValueError, StartupError, click.ClickException)


def after_failed_start(folder: Path, failure: str) -> Iterator[str]:
    yield f"Fix the cause, and restart it with: trimaran cluster run {shell_word(folder)}"
    with suppress(*_INVALID):
        member = MemberFolder(folder)
        if member.marks or re.search("is in use by|cannot listen", failure):  # these do not indicate damage
            return
        loader_for(member.loaded_config)  # raises if a plugin's file is the cause
        directory, where = _directory_of(member)
        if len(names := list(read_toml(member.file).get("members", ()))) > 1:
            host = ["--host", member.host] if where else []
            words = shlex.join([member.name, _next_name(member, names), *host])
            yield f"If its data is damaged, replace it while the others serve{where}:"
            yield f"  trimaran cluster replace-member {directory} {words}"
        yield f"If no member has intact data, stop them all and restore the backup{where}:"
        yield f"  trimaran cluster restore {directory}"
        if member.transport:
            paths = map(shell_word, (member.data_dir, unused_name(Path(f"{member.data_dir}.salvaged"))))
            yield "If there is no backup either, rescue this member's data:"
            yield f"  trimaran salvage {' '.join(paths)} --config-file {shell_word(member.file)}"


def after_salvage(file: Path, salvaged: Path) -> Iterator[str]:
    if file.name != CONFIG_FILE:
        return
    with suppress(*_INVALID):
        member = MemberFolder(file.parent)
        directory, where = _directory_of(member)
        copy = ""
        if where:
            folder = Path(RESTORED_FOLDER, f"salvaged-{secrets.token_hex(4)}")
            copy = f"mkdir -p {folder} && scp -rp {scp_target(member.host, str(salvaged))} {folder} && "
            salvaged = folder / salvaged.name
        yield f"To rebuild the cluster from it, stop all members and run{where}:"
        yield f"  {copy}trimaran cluster restore {directory} --from {shell_word(salvaged)}"


def _directory_of(member: MemberFolder) -> tuple[str, str]:
    """The cluster's directory as a word of a command, and where to run that command."""
    parent = member.folder.parent
    return (shell_word(parent), "") if seems(exists, parent / PROFILE) else (".", _ELSEWHERE)


def _next_name(member: MemberFolder, listed: list[str]) -> str:
    """A name for the replacement. It differs for each member, because several may have failed."""
    names = [*listed, *(each.stem for each in matching(member.folder.parent / REMOVED_FOLDER, "*"))]
    last = max((int(name[1:]) for name in names if re.fullmatch(r"m\d+", name)), default=0)
    return f"m{last + len(listed) - listed.index(member.name)}"
