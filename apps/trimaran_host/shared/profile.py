"""Reads a client profile: the folder that `trimaran cluster init` and `cluster add-user` write for each user.

Its file `env` is a shell script, but it is only parsed. The certificates are found relative to the folder, so that can be
copied. Importing this module is quick.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import trimaran
from trimaran.file_status import is_file, seems
from trimaran_host.shared.profile_script import ENDPOINTS, sets_endpoints, variables_of
from trimaran_support.endpoint_lists import split_endpoints
from trimaran_support.locations import path_mistake
from trimaran_support.text import NotTextError, text_of

SCHEME: Final = "profile://"
FILE: Final = "env"
#: The argument of `connect` for each variable that names a file.
_FILES: Final = {"ETCDCTL_CACERT": "ca_file", "ETCDCTL_CERT": "cert_file", "ETCDCTL_KEY": "key_file"}


class Profile(NamedTuple):
    """`files` has the arguments of `connect` for the certificates and the key. `location` has an absolute path."""

    location: str
    endpoints: list[str]
    files: dict[str, str]


def read_profile(location: str) -> Profile:
    """Read the profile that a `profile://` location names. Raises ConfigError."""
    text = location[len(SCHEME) :]
    if mistake := path_mistake(text):
        raise trimaran.ConfigError(f"invalid folder after {SCHEME}: {mistake}")
    # Links are kept, because a mounted secret is renewed by replacing them.
    file = Path(os.path.expanduser(text), FILE).absolute()
    if file.parent.name == FILE and seems(is_file, file.parent):
        raise trimaran.ConfigError(f"{SCHEME} takes a profile's folder: remove /{FILE} from its end")
    try:
        values = variables_of(file, _text(file))
    except NotTextError as error:
        raise trimaran.ConfigError(f"{file}:{error.line} {error}") from error
    except (OSError, UnicodeError) as error:
        raise trimaran.ConfigError(
            f"cannot read the client profile in {file.parent} ({error}): pass a folder that `trimaran cluster add-user` "
            "has created, or a copy of it"
        ) from error
    files = {argument: str(file.parent / values[name]) for name, argument in _FILES.items() if values.get(name)}
    if missing := [path for path in files.values() if not os.access(path, os.R_OK)]:  # noqa: TID251 - it only refuses
        raise trimaran.ConfigError(
            f"{file} names {missing[0]}, which is missing, or which this user cannot read: copy the whole folder"
        )
    try:
        endpoints = split_endpoints(values.get(ENDPOINTS, ""))
    except ValueError as error:
        raise trimaran.ConfigError(f"{file}: {ENDPOINTS} has {error}") from error
    if not endpoints:
        raise trimaran.ConfigError(f"{file} is not a client profile: it does not set {ENDPOINTS}")
    # As in etcdctl, certificates imply TLS.
    urls = [f"https://{each}" if files and "://" not in each else each for each in endpoints]
    return Profile(f"{SCHEME}{file.parent}", urls, files)


def is_profile(folder: Path) -> bool:
    """False for a folder that this user may not read. Raises OSError."""
    with suppress(PermissionError, NotTextError):
        return is_file(folder / FILE) and sets_endpoints(_text(folder / FILE))
    return False


def _text(file: Path) -> str:
    return text_of(file.read_bytes()).replace("\r\n", "\n").replace("\r", "\n")
