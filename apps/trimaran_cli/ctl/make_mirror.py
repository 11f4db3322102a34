"""`trimaran make-mirror`: copies a prefix into another cluster, and then all changes, until Ctrl-C.

Source: etcd etcdctl/ctlv3/command/make_mirror_command.go.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import click
import trio

from trimaran.api.errors import PermissionDenied, UserEmpty
from trimaran_cli.ctl.clear_text import refusal_of_copy
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command, credentials
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import emit
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.session import connected, for_stored_values, run_trio
from trimaran_cli.ctl.values import Int64
from trimaran_client.client import Client
from trimaran_client.recipes.mirror import TXN_OPS_MAX, Copy
from trimaran_client.recipes.snapshot import PlaintextRefused, require_unencrypted
from trimaran_support.key_report import STATUS_PATH

#: The interval for printing the number of copied keys, as in etcdctl.
_REPORT_S = 30


@command("make-mirror", words="DESTINATION")
@click.option("--prefix", default="", help="Mirror only keys with this prefix.")
@click.option("--rev", type=Int64(), default=0, help="Mirror only changes since this revision.")
@click.option(
    "--max-txn-ops",
    type=Int64(),
    default=TXN_OPS_MAX,
    show_default=True,
    help="Maximum number of keys in a transaction.",
)
@click.option("--dest-prefix", default="", help="Prefix that replaces --prefix at the destination.")
@flag("--no-dest-prefix", help="Remove --prefix from the keys at the destination.")
@click.option("--dest-cert", default="", help="PEM file with the client certificate for the destination.")
@click.option("--dest-key", default="", help="PEM file with the private key.")
@click.option("--dest-cacert", default="", help="PEM file with the CA certificates to trust at the destination.")
@flag("--dest-insecure-transport", default=True, help="Disable TLS if DESTINATION has no scheme.")
@click.option("--dest-user", default="", help="User to log in as at the destination: NAME[:PASSWORD].")
@click.option("--dest-password", default="", help="Password, if --dest-user does not contain it.")
@flag("--plaintext", help="Mirror an encrypted source even if the destination is not encrypted.")
def make_mirror(settings: Settings, words: tuple[str, ...], **flags: Any) -> None:
    """Copy keys, then all their changes, to the cluster at DESTINATION until Ctrl-C.

    The destination has its own revisions, versions and leases. The number of keys written is printed every 30 s.
    An encrypted source needs a destination whose members are all encrypted, or --plaintext.
    """
    if len(words) != 1:
        bad_args("make-mirror takes one destination argument")
    if flags["no_dest_prefix"] and flags["dest_prefix"]:
        bad_args("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")
    if flags["max_txn_ops"] <= 0:
        bad_args(f"--max-txn-ops must be positive, got {flags['max_txn_ops']}")
    mirroring = MirrorJob(settings, _destination(settings, words[0], flags), flags)
    run_trio(mirroring.run)


def _destination(settings: Settings, endpoint: str, flags: dict[str, Any]) -> Settings:
    user, password = credentials(flags["dest_user"], flags["dest_password"], "Destination Password")
    return replace(
        for_stored_values(settings).at(endpoint),
        user=user,
        password=password,
        auth_jwt_token="",
        cert=flags["dest_cert"],
        key=flags["dest_key"],
        cacert=flags["dest_cacert"],
        insecure_transport=flags["dest_insecure_transport"],
        insecure_skip_tls_verify=False,
    )


async def _refuse_clear_text(source: Client, destination: Client, prefix: bytes) -> None:
    try:
        await require_unencrypted(source)
    except PlaintextRefused as error:
        reason = error.reason
    except (PermissionDenied, UserEmpty):
        # Unlike a migration, a mirror needs only to read its prefix. If that is denied too, it is the error to report.
        await source.get_prefix(prefix, count_only=True)
        reason = f"the member may be encrypted, and this user may not call {STATUS_PATH}"
    else:
        return
    if refusal := await refusal_of_copy(reason, destination):
        raise Failed(refusal)


class MirrorJob:
    def __init__(self, source: Settings, destination: Settings, flags: dict[str, Any]) -> None:
        try:
            self._source = connected(source)
            self._destination = connected(destination)
        except (ValueError, OSError) as error:
            raise Failed(str(error), EXIT_BAD_ARGS) from error
        self._flags = flags
        self._written = 0

    async def run(self) -> None:
        async with self._source as source, self._destination as destination, trio.open_nursery() as nursery:
            prefix = key_bytes(self._flags["prefix"])
            if not self._flags["plaintext"]:
                await _refuse_clear_text(source, destination, prefix)
            nursery.start_soon(self._report)
            copy = Copy(
                source,
                destination,
                prefix,
                b"" if self._flags["no_dest_prefix"] else key_bytes(self._flags["dest_prefix"]) or prefix,
                start_revision=self._flags["rev"],
                txn_ops_max=self._flags["max_txn_ops"],
            )
            with counting("copied") as show:
                async with copy:
                    async for progress in copy:
                        self._written = progress.written
                        show(progress.written)

    async def _report(self) -> None:
        while True:
            await trio.sleep(_REPORT_S)
            emit([str(self._written)])
