"""Hands the store back to release 0.5, whose clients start no successor (succession.py) and cannot open newer data."""

from __future__ import annotations

import logging
from typing import Final, cast

import trio

import trimaran.node
from trimaran.api.errors import ApiError
from trimaran.api.messages import DowngradeRequest
from trimaran.failures import StartupError
from trimaran.runtime.node import Node
from trimaran_client.embedded.task_calls import LocalUnaryCall
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import NO_DIGEST, read_terms, write_terms
from trimaran_host.sharing import POLL_S, RETRY_S, wait_for_lock

_FIRST_CLUSTER_VERSION: Final = "3.7.5"
_CLIENTS_POLL_S: Final = 1.0
_DOWNGRADE_S: Final = 10.0
_LOG: Final = logging.getLogger("trimaran")


async def wait_for_rollback(run: RunDirectory, node: trimaran.node.Node) -> None:
    """Returns once the terms and the data are those of release 0.5, because all clients are. The host must then stop."""

    def is_due() -> bool:
        are_all_older = run.has_client_with(NO_DIGEST) and run.client_digests() == {NO_DIGEST}  # cheaper check first
        return are_all_older and read_terms(run).digest != NO_DIGEST

    member, is_own_downgrade = cast(Node, node).member, False
    while True:
        await trio.sleep(_CLIENTS_POLL_S)
        try:
            if not await trio.to_thread.run_sync(is_due, abandon_on_cancel=True):
                if is_own_downgrade:  # a newer client has joined meanwhile
                    is_own_downgrade = False
                    await _downgrade(node, DowngradeRequest(action=DowngradeRequest.CANCEL))
                continue
            if member.is_alone and member.machine.version.target is None:  # a cluster's version is left to its operator
                await _downgrade(node, DowngradeRequest(action=DowngradeRequest.ENABLE, version=_FIRST_CLUSTER_VERSION))
                is_own_downgrade = True
            await finish_downgrade(node)
            if str(member.storage_version) == _FIRST_CLUSTER_VERSION:
                with await wait_for_lock(run, run.join_lock):
                    if is_due():
                        write_terms(run, read_terms(run).for_first_release())
                        _LOG.info("stopping: all clients run an older release")
                        return
        except (OSError, ApiError, StartupError) as error:
            _LOG.warning("rollback_failed reason=%s", error)
            await trio.sleep(RETRY_S)


async def _downgrade(node: trimaran.node.Node, request: DowngradeRequest) -> None:
    """Without a client: importing it would slow every start, and by now the installed one may be the older release's."""
    call = LocalUnaryCall("/etcdserverpb.Maintenance/Downgrade")
    node.methods[call.path].start(call, request.SerializeToString())
    await call.response()


async def finish_downgrade(node: trimaran.node.Node) -> None:
    """The older release may open the store next."""
    member = cast(Node, node).member
    with trio.move_on_after(_DOWNGRADE_S):
        while member.is_alone and member.machine.version.target not in (None, member.storage_version):  # noqa: ASYNC110
            await trio.sleep(POLL_S)
