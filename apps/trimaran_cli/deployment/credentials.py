"""Renews and revokes the certificates in a cluster's directory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import click
from cryptography import x509

from trimaran.disk.listing import matching
from trimaran.file_status import exists, is_file
from trimaran_cli.deployment.certificates import CERTIFICATE_DAYS, Authority, Credential, is_valid_for
from trimaran_cli.deployment.changes import Changes, write_all
from trimaran_cli.deployment.directory import read_text
from trimaran_cli.deployment.existing import Deployment, MemberFolder
from trimaran_cli.deployment.issued import certificates_in, holder_of, lists_in, newest_by_holder, record_text, recorded
from trimaran_cli.deployment.plan import (
    CA_FOLDER,
    HOSTS_FOLDER,
    ISSUED_FILE,
    PROFILE,
    REMOVED_FOLDER,
    USERS_FOLDER,
    parse_name,
)
from trimaran_settings.config_file import CONFIG_DIR


class Side(NamedTuple):
    """`stem` names a CA's files, and `setting` is the one for its revocation list.

    `presented` are the settings for a member's own certificates, and `trusted` is the one for its CAs.
    """

    stem: str
    setting: str
    presented: tuple[str, ...]
    trusted: str


CLIENTS: Final = Side("ca", "client_crl_file", ("cert_file",), "trusted_ca_file")
PEERS: Final = Side("peer-ca", "peer_crl_file", ("peer_cert_file", "peer_client_cert_file"), "peer_trusted_ca_file")


class Credentials:
    """The certificates and revocations of one CA."""

    def __init__(self, deployment: Deployment, side: Side) -> None:
        self._deployment = deployment
        self._side = side
        stem = deployment.directory / CA_FOLDER / side.stem
        try:
            self.authority = Authority(Credential(*(read_text(stem.with_suffix(each)) for each in (".crt", ".key"))))
        except (OSError, ValueError, TypeError) as error:
            raise click.ClickException(f"this command needs the CA, {stem}.crt and {stem}.key: {error}") from error
        lists = [each for path in self._lists(deployment.members) for _, each in lists_in(path)]
        self._revoked = {each.serial_number for revoked in filter(self.authority.has_signed, lists) for each in revoked}
        self._recorded = list(filter(self.authority.has_issued, recorded(deployment.directory).values()))

    def _lists(self, members: Iterable[MemberFolder]) -> list[Path]:
        return [each.folder / f"{self._side.stem}.crl" for each in members]

    def _lists_of_others(self, path: Path) -> str:
        return "".join(f"{text}\n" for text, each in lists_in(path) if not self.authority.has_signed(each))

    def _found(self, *others: Path) -> Iterator[tuple[Path, str, x509.Certificate]]:
        """Each with its file and its text. Also those that were issued by hand."""
        paths = {path for path in self._configured(*self._side.presented, self._side.trusted) if self._is_here(path)}
        for pattern in (".", "*", HOSTS_FOLDER / "*", USERS_FOLDER / "*", *others):
            paths.update(matching(self._deployment.directory, f"{pattern}/*.crt", skip_forbidden=True))
        for path in sorted(paths):
            for text, certificate in certificates_in(path):
                if self.authority.has_issued(certificate):
                    yield path, text, certificate

    def _configured(self, *settings: str) -> list[Path]:
        return [path for each in self._deployment.members for setting in settings if (path := each.path(setting))]

    def _is_here(self, path: Path) -> bool:
        """Any other path may be meant for another machine."""
        return any(path.is_relative_to(each.folder) or not each.is_remote for each in self._deployment.members)

    def is_revoked(self, path: Path) -> bool:
        return exists(path) and x509.load_pem_x509_certificate(path.read_bytes()).serial_number in self._revoked

    def record(self, changes: Changes, certificates: Iterable[str]) -> None:
        directory, new = self._deployment.directory, list(certificates)
        changes.step(
            f"record the certificates in {ISSUED_FILE}",
            lambda: write_all({directory / ISSUED_FILE: record_text([*recorded(directory), *new])}),
        )
        self._warn_if_untrusted(changes)

    def _warn_if_untrusted(self, changes: Changes) -> None:
        key = self.authority.certificate.public_key()
        for path in filter(self._is_here, self._configured(self._side.trusted)):
            if all(each.public_key() != key for _, each in certificates_in(path)):
                changes.notes.append(
                    f"Warning: {changes.shown(path)} lacks {CA_FOLDER / self._side.stem}.crt, so its member rejects the "
                    "certificates that are issued here. Append it, or put the cluster's own CA back."
                )

    def renew(self, changes: Changes) -> None:
        """The CA's own certificate is renewed only if the others would outlast it."""
        ends_at = datetime.now(UTC) + timedelta(days=CERTIFICATE_DAYS)
        renewed: dict[str, str] = {}
        files: dict[Path, str] = {}
        for path, text, old in self._found():
            is_due = old.subject != old.issuer or old.not_valid_after_utc < ends_at
            if is_due and old.serial_number not in self._revoked:
                new = renewed.setdefault(text, self.authority.renew(old))
                files[path] = (files.get(path) or changes.text_of(path)).replace(text, new.rstrip())
        absent = self._renew_absent(changes) if self._side is CLIENTS else {}
        self.record(changes, [*renewed, *renewed.values(), *absent.values()])
        changes.write(files | absent, "renew")
        changes.notes.extend(
            f"Warning: {changes.shown(path)} was not renewed: it is not here, is revoked, or was not issued by "
            f"{CA_FOLDER / self._side.stem}.crt. Replace it before it expires."
            for path in (*self._configured(*self._side.presented), *self._in_profiles())
            if path not in files
        )
        for member in self._deployment.members:
            if (served := member.path(self._side.presented[0])) and served in files:
                self._warn_if_moved(changes, member, served)

    def _in_profiles(self) -> list[Path]:
        patterns = (PROFILE.parent, USERS_FOLDER / "*") if self._side is CLIENTS else ()
        directory = self._deployment.directory
        found = (path for each in patterns for path in matching(directory, f"{each}/[!.]*.crt", skip_forbidden=True))
        return sorted(path for path in found if path.name != "ca.crt")

    def _renew_absent(self, changes: Changes) -> dict[Path, str]:
        """For users whose folders were given away. A renewal needs no private key."""
        here = [each for _, _, each in self._found() if each.serial_number not in self._revoked]
        valid, files = [each for each in self._recorded if each.serial_number not in self._revoked], {}
        present = set(map(holder_of, here))
        for name, newest in newest_by_holder(valid).items():
            if name not in present:
                with suppress(ValueError):  # it was issued by hand, for a name that is no file name
                    files[loose_certificate(self._deployment, parse_name(name))] = self.authority.renew(newest)
                    here.append(newest)
        keys, now = [each.public_key() for each in here], datetime.now(UTC)
        left_out = (each for each in valid if each.not_valid_after_utc > now and each.public_key() not in keys)
        changes.notes.extend(
            f"Warning: a certificate of {name} was not renewed, because it is not here. It expires on "
            f"{each.not_valid_after_utc:%Y-%m-%d}. If it is in use, copy it to {self._deployment.directory}, and repeat this."
            for name, each in newest_by_holder(left_out).items()
        )
        changes.notes.extend(
            f"Give {changes.shown(path)} to {path.stem}, to replace the file of that name."
            for path in sorted(
                {*files, *filter(is_file, matching(self._deployment.directory, f"{USERS_FOLDER}/[!.]*.crt"))}
            )
        )
        return files

    def _warn_if_moved(self, changes: Changes, member: MemberFolder, path: Path) -> None:
        config, (_, certificate) = member.config, next(certificates_in(path))
        urls = config.initial_advertise_peer_urls if self._side is PEERS else config.advertise_client_urls
        changes.notes.extend(
            f"Warning: {changes.shown(path)} is not valid for {host}, and a renewal keeps its host names. "
            f"Replace it, or remove {member.name} and add it at its new address."
            for url in map(urlsplit, urls)
            if url.scheme in ("https", "tls") and (host := url.hostname) and not is_valid_for(certificate, host)
        )

    def serial_numbers_of(self, name: str) -> set[int]:
        """The serial numbers of the certificates with which this user or member can connect."""
        return {each.serial_number for each in self._known if holder_of(each) == name}

    @cached_property
    def _known(self) -> list[x509.Certificate]:
        return [*self._recorded, *(each for _, _, each in self._found(REMOVED_FOLDER / "*"))]

    def holders(self) -> set[str]:
        """The names that have a certificate which is not revoked."""
        return set(newest_by_holder(each for each in self._known if each.serial_number not in self._revoked))

    def _warn_if_unrecorded(self, changes: Changes, name: str) -> None:
        """A certificate that is as old as the CA has no predecessor."""
        first_at = self.authority.certificate.not_valid_before_utc + timedelta(minutes=1)
        unrecorded = set(self._known) - set(self._recorded)
        if any(holder_of(each) == name and each.not_valid_before_utc > first_at for each in unrecorded):
            changes.notes.append(
                f"Warning: {ISSUED_FILE} lacks a certificate of {name}, so it may lack earlier ones, which stay valid. "
                f"Copy any to {self._deployment.directory} and repeat this, or do not use the name again."
            )

    def resend_revocations(self, changes: Changes, name: str) -> None:
        """A machine that has missed them must not get a policy that gives the name new permissions."""
        if self._revoked & self.serial_numbers_of(name):
            self._write_lists(changes, self._lists(self._deployment.members), self._revoked, "repeat the revocations")

    def _write_lists(self, changes: Changes, paths: Sequence[Path], revoked: set[int], purpose: str) -> None:
        text = self.authority.revocation_list(revoked)
        changes.write({path: text + self._lists_of_others(path) for path in paths}, purpose)

    def revoke(self, changes: Changes, name: str, members: Sequence[MemberFolder]) -> None:
        """`members` get the new list."""
        setting, lists = self._side.setting, self._lists(members)
        key, revoked = setting.replace("_", "-"), self._revoked | self.serial_numbers_of(name)
        self._warn_if_unrecorded(changes, name)
        self._write_lists(changes, lists, revoked, f"revoke {name}'s certificates")
        # Files from before 0.5 lack the setting, unless an earlier command, which may have been interrupted, has added it.
        if older := [each.file for each in members if each.values[setting] in (None, "", lists[0].name)]:
            changes.edit(older, partial(_set_file, key, lists[0].name), f"set {key}")
            changes.notes.append(
                f"Restart each member that was started without {key}: it accepts revoked certificates."
            )
        if any(each.path(setting) not in (None, own) for each, own in zip(members, lists, strict=True)):
            changes.notes.append(f"Warning: {key} names your own list. Append {lists[0]} to it.")


def loose_certificate(deployment: Deployment, user: str) -> Path:
    """Where `renew` puts the certificate of a user without a folder."""
    return deployment.directory / USERS_FOLDER / f"{user}.crt"


def _set_file(key: str, name: str, file: Any) -> None:
    """A member whose file has plain relative paths may run a release without the placeholder."""
    file[key] = f"{CONFIG_DIR}/{name}" if CONFIG_DIR in file.get("trusted-ca-file", "") else name
