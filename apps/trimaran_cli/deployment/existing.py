"""Reads the directory of an existing cluster. Its files are the only record, so an operator may edit them."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import click
import tomlkit
from cryptography import x509

from trimaran.api.errors import ApiError
from trimaran.disk.datadir import LOCK
from trimaran.disk.listing import matching
from trimaran.failures import StartupError
from trimaran.file_status import exists, is_dir
from trimaran.hooks.loader import Plugins
from trimaran.hooks.order import AwayError
from trimaran.hooks.transport import TransportPlugin, canonical, scheme_of
from trimaran.node import NodeConfig
from trimaran_cli.deployment.directory import members_in, require_complete, require_no_copy
from trimaran_cli.deployment.plan import CONFIG_FILE, HOSTS_FOLDER, LOG_FILE, PROFILE, REMOVED_FOLDER
from trimaran_client.data.values_cluster import Member
from trimaran_client.process.file_locks import LockFile, is_locked
from trimaran_settings.config_file import MARKS, REMOVAL_MARK, RESTORE_MARK, read_config_file
from trimaran_settings.keywords import resolve
from trimaran_settings.plugin_files import identified
from trimaran_support import revoked_keys
from trimaran_support.text import NotTextError, text_of

_CONNECT_S: Final = 2.0
_REVOCATION_LISTS: Final = ("ca.crl", "peer-ca.crl")


class MemberFolder:
    """A member's folder and settings. Paths written before 0.5 are relative to the folder, where the member runs.

    If the folder is lost, `listed_in` is another member's file, which stands in for its own.
    """

    def __init__(self, folder: Path, *, is_remote: bool = False, listed_in: Path | None = None) -> None:
        self.folder = folder.resolve()
        self.is_remote = is_remote
        self.is_lost = listed_in is not None
        self.file = listed_in or self.folder / CONFIG_FILE
        read = read_config_file(self.file, folder.name if self.is_lost else None)
        self.marks = {mark for mark in MARKS if read.values.pop(mark, None) is not None}
        self._settings = {**read.settings(), "plugin_options": read.plugin_options}
        with chdir(self.file.parent):  # a missing file of another plugin must not block the commands that repair it
            needed = identified({name: self._settings.get(name) for name in ("order", "transports")})
            self.config, self.values, *_ = resolve(self._settings | needed, may_name_code=False)
        self.name = self.config.name
        self.data_dir = self.folder / ("data" if self.is_lost else self.config.data_dir)
        self.client_url = (self.config.advertise_client_urls or self.config.listen_client_urls)[0]
        self.host = urlsplit(self.client_url).hostname or ""

    @cached_property
    def loaded_config(self) -> NodeConfig:
        """Like `config`, but with all plugin files loaded. Raises PluginError."""
        with chdir(self.file.parent):
            return resolve(self._settings).config

    @cached_property
    def transport(self) -> TransportPlugin | None:
        """The plugin for peer links; None over a shared log."""
        if Plugins().order(self.config.order).open_consensus is None:
            return None
        scheme = scheme_of(self.config.initial_advertise_peer_urls[0])
        return Plugins().transport(self.config.transports.get(scheme, scheme))

    @property
    def ports(self) -> list[int]:
        urls = [self.client_url, *(self.config.initial_advertise_peer_urls if self.transport else ())]
        return [port for each in urls if (port := urlsplit(each).port)]

    @property
    def is_running(self) -> bool:
        return is_locked(self.folder / LOG_FILE) or is_locked(self.data_dir / LOCK) or self.is_listening

    @property
    def is_listening(self) -> bool:
        """Whether one of the ports accepts connections, as it does while its member waits for a quorum."""
        for port in self.ports:
            with suppress(OSError), socket.create_connection((self.host, port), _CONNECT_S):
                return True
        return False

    def entry_in(self, entries: Iterable[Member], others: Sequence[MemberFolder] = ()) -> Member | None:
        """This member's entry, but never that of one of the `others`, such as its successor at the same address."""
        return next((each for each in entries if self.owns(each) and not any(one.owns(each) for one in others)), None)

    def owns(self, entry: Member) -> bool:
        if entry.name:  # a member has none until it has started
            return entry.name == self.name
        return set(map(canonical, self.config.initial_advertise_peer_urls)) == set(map(canonical, entry.peer_urls))

    def path(self, setting: str) -> Path | None:
        return self.folder / self.values[setting] if self.values[setting] else None


class Deployment:
    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        for parent in (directory, directory / HOSTS_FOLDER):
            for folder in members_in(parent):
                require_no_copy(folder, parent)
        self.members = [MemberFolder(each) for each in members_in(directory)]
        self.members += [MemberFolder(each, is_remote=True) for each in members_in(directory / HOSTS_FOLDER)]
        if not self.members:
            raise click.ClickException(f"{directory} has no members' folders: copy them back to {HOSTS_FOLDER}/ in it")

    @cached_property
    def lost(self) -> dict[str, MemberFolder]:
        """Members that are listed, but have no folder here. They may still run elsewhere."""
        lost = {
            name: MemberFolder(each.folder.parent / name, is_remote=each.is_remote, listed_in=each.file)
            for each in self.members
            for name in read_toml(each.file).get("members", ())
            if REMOVAL_MARK not in each.marks and not self.member(name)
        }
        for each in lost.values():
            exists(each.folder / CONFIG_FILE)  # raises if the folder is not lost, but forbidden to this user
        return lost

    @cached_property
    def removed(self) -> list[MemberFolder]:
        """The folders of removed members, newest first. Skips those whose file is no longer valid."""
        found = []
        for path in sorted(
            matching(self.directory, f"{REMOVED_FOLDER}/*/{CONFIG_FILE}", skip_forbidden=True), reverse=True
        ):
            with suppress(ValueError, StartupError):
                found.append(MemberFolder(path.parent))
        return found

    @property
    def listed(self) -> list[MemberFolder]:
        return [*self.members, *self.lost.values()]

    def without(self, name: str) -> list[MemberFolder]:
        return [each for each in self.listed if each.name != name]

    def member(self, name: str) -> MemberFolder | None:
        return next((each for each in self.members if each.name == name), None)

    @property
    def endpoints(self) -> list[str]:
        return [each.client_url for each in self.listed]

    def disagreement(self) -> str | None:
        """How the members' access rules differ, or None. An absent folder or an interrupted command can cause this."""
        first, *others = [each for each in self.members if REMOVAL_MARK not in each.marks] or self.members
        expected = _access_rules(first)
        for other in others:
            if names := [name for name, rules in _access_rules(other).items() if rules != expected[name]]:
                return (
                    f"{first.name} and {other.name} differ in {' and '.join(names)}, so one may allow access that was "
                    "revoked. Repeat the command that it has missed, or copy the current files to its folder."
                )
        return None


def endpoints_for_users(members: Sequence[MemberFolder]) -> list[str]:
    """A tiebreaker is far away, so only root's profile has it."""
    return [each.client_url for each in members if not each.config.tiebreaker] or [each.client_url for each in members]


def _access_rules(member: MemberFolder) -> dict[str, object]:
    """Read a member's policy and revocations. An unreadable file counts as empty: commands that need it report it."""
    rules: dict[str, object] = dict.fromkeys(("their policy", revoked_keys.FILE_NAME, *_REVOCATION_LISTS))
    with suppress(StartupError):
        rules[revoked_keys.FILE_NAME] = revoked_keys.read_revoked_keys(member.folder / revoked_keys.FILE_NAME)
    with suppress(OSError, click.ClickException):
        rules["their policy"] = (path := member.path("policy_file")) and read_toml(path).unwrap()
    for name in _REVOCATION_LISTS:
        with suppress(OSError, ValueError):
            revoked = x509.load_pem_x509_crl((member.folder / name).read_bytes())
            rules[name] = {each.serial_number for each in revoked} or None
    return rules


def read_toml(path: Path) -> Any:
    """A document that keeps its comments and layout."""
    try:
        return tomlkit.parse(text_of(path.read_bytes()))
    except NotTextError as error:
        raise click.ClickException(f"{path}:{error.line} {error}") from error
    except ValueError as error:
        raise click.ClickException(f"{path} is not valid TOML: {error}") from error


@contextmanager
def maintaining(directory: Path, *, is_restore: bool = False) -> Iterator[Deployment]:
    """Lock and load a cluster's directory for one command, and turn its failures into messages."""
    try:
        require_complete(directory)
        if not is_dir(profile := directory / PROFILE.parent):
            raise click.ClickException(
                f"{directory} has no folder {profile.name}: pass the directory of `cluster init`"
            )
        if (owner := profile.stat().st_uid) != os.geteuid():
            raise click.ClickException(
                f"run this as user {owner}, who owns {profile}, so that members can read its files"
            )
        with LockFile(profile, os.open(profile, os.O_RDONLY)) as lock:
            if not lock.try_lock():
                raise click.ClickException(f"another command is changing {directory}")
            deployment = Deployment(directory)
            if not is_restore and any(RESTORE_MARK in each.marks for each in deployment.members):
                raise click.ClickException("`trimaran cluster restore` has not finished: repeat it first")
            for each in deployment.lost.values():
                click.echo(
                    f"Warning: {each.name} has lost {each.folder / CONFIG_FILE}, so it gets no new certificates or policy. "
                    "Copy the folder back, or replace the member.",
                    err=True,
                )
            yield deployment
            if disagreement := Deployment(directory).disagreement():
                click.echo(f"Warning: {disagreement}", err=True)
    except (OSError, ValueError, StartupError, AwayError, ApiError) as error:
        raise click.ClickException(str(error)) from error
