"""The next step for a command that is denied on the data directory of a member from `trimaran cluster init`."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import click

from trimaran.api.errors import ApiError, PermissionDenied, UserEmpty
from trimaran.file_status import exists
from trimaran_cli.ctl.flags import current_endpoints
from trimaran_cli.ctl.printer_keys import printable
from trimaran_client.remote.endpoint import is_directory


def profile_step(error: ApiError) -> str:
    """Advice to load the client profile, if access through a member's data directory was denied; otherwise empty.

    The advice names one endpoint, because `snapshot save` rejects the profile's list.
    """
    endpoints = current_endpoints()
    if not (isinstance(error, PermissionDenied | UserEmpty) and len(endpoints) == 1 and is_directory(endpoints[0])):
        return ""
    import tomllib  # only now, so that commands start faster

    folder = Path(os.path.expanduser(endpoints[0])).resolve().parent
    try:
        settings = tomllib.loads((folder / "member.toml").read_text(encoding="utf-8-sig"))
        url = settings["members"][settings["name"]]["client-urls"].partition(",")[0]
        if not all(exists(folder / name) for name in ("ca.crt", "policy.toml")):
            return ""  # the file was written by hand
        profile = (folder.parent.parent if folder.parent.name == "hosts" else folder.parent) / "client/env"
        is_here = exists(profile)
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return ""
    load = (
        f"`. {shlex.quote(str(profile))}`" if is_here else "client/env, on the machine that ran `trimaran cluster init`"
    )
    return f"load the cluster's client profile ({load}), and repeat this with --endpoints {printable(url)}"


def show_profile_step(error: ApiError) -> None:
    """Print the advice of `profile_step`, for a command that reports the error itself."""
    if step := profile_step(error):
        click.echo(f"Next: {step}", err=True)
