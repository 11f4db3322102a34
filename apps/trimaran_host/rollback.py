"""Hands the store back to an earlier release, whose clients never replace a newer host, and may be unable to open its data."""

from __future__ import annotations

import logging
from typing import Final, cast

import trio

import trimaran.node
from trimaran.api.errors import ApiError
from trimaran.api.messages import DowngradeRequest
from trimaran.failures import StartupError
from trimaran.state.version import Version
from trimaran_client.embedded.task_calls import LocalUnaryCall
from trimaran_host.shared.releases import CLUSTER_VERSIONS, series
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import DEFAULT, Terms
from trimaran_host.sharing import POLL_S, RETRY_S, poll_until, wait_for_lock
from trimaran_server.node import Node

_CLIENTS_POLL_S: Final = 1.0
_DOWNGRADE_S: Final = 10.0
_LOG: Final = logging.getLogger("trimaran")


async def wait_for_rollback(run: RunDirectory, node: trimaran.node.Node, own: Terms) -> None:
    """Returns once the terms and the data are those of an earlier release, because all clients have those terms."""
    settings = {name: text for name, text in own.settings.items() if text != DEFAULT}  # 0.9 has no such entries
    older = [Terms(version, settings) for version in CLUSTER_VERSIONS if series(version) < series(own.version)]

    def wanted() -> Terms | None:
        clients = run.observe_locks().clients
        return next((terms for terms in older if clients == {terms.digest}), None)

    member, is_own_downgrade = cast(Node, node).member, False
    while True:
        await trio.sleep(_CLIENTS_POLL_S)
        try:
            if not is_own_downgrade:
                await poll_until(wanted, _CLIENTS_POLL_S)
            if (terms := await trio.to_thread.run_sync(wanted, abandon_on_cancel=True)) is None:
                if is_own_downgrade:  # a newer client has joined meanwhile
                    is_own_downgrade = False
                    await _downgrade(node, DowngradeRequest(action=DowngradeRequest.CANCEL))
                continue
            version = Version(*CLUSTER_VERSIONS[terms.version])
            # A cluster's version is left to its operator.
            if member.is_alone and member.machine.version.target is None and member.storage_version > version:
                await _downgrade(node, DowngradeRequest(action=DowngradeRequest.ENABLE, version=str(version)))
                is_own_downgrade = True
            await finish_downgrade(node)
            if member.storage_version <= version:
                with await wait_for_lock(run, run.join_lock):
                    if wanted() == terms and run.read_terms() == own:
                        run.write_terms(terms)
                        _LOG.info("stopping: all clients run an older release")
                        return
        except (OSError, ApiError, StartupError) as error:
            node.log.warning("rollback_failed", reason=str(error))
            await trio.sleep(RETRY_S)


async def _downgrade(node: trimaran.node.Node, request: DowngradeRequest) -> None:
    """Call the Downgrade RPC.

    Importing a client would slow every start, and the installed one may be the older release's by now.
    """
    call = LocalUnaryCall("/etcdserverpb.Maintenance/Downgrade")
    node.methods[call.path].start(call, request.SerializeToString())
    await call.response()


async def finish_downgrade(node: trimaran.node.Node) -> None:
    """Wait a limited time for a lone member's downgrade to finish, as the older release may open the store next."""
    member = cast(Node, node).member
    with trio.move_on_after(_DOWNGRADE_S):
        while member.is_alone and member.machine.version.target not in (None, member.storage_version):  # noqa: ASYNC110
            await trio.sleep(POLL_S)
