"""`trimaran move-leader`: makes another member the leader."""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import call, find_endpoint
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.member_names import find_member
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.session import run
from trimaran_client.remote.connecting import RemoteClient


@command("move-leader", words="MEMBER")
def move_leader(settings: Settings, words: tuple[str, ...]) -> None:
    """Transfer leadership to the member with this name or ID. The current leader must be one of --endpoints."""
    if len(words) != 1:
        bad_args("move-leader command needs 1 argument")

    async def work(client: RemoteClient) -> tuple[int, int, pb.MoveLeaderResponse]:
        target = await find_member(client, words[0])
        url, leader = await _leader(settings, client)
        request = pb.MoveLeaderRequest(targetID=target)
        return (
            leader,
            target,
            await call(client, "Maintenance/MoveLeader", request, pb.MoveLeaderResponse, endpoint=url),
        )

    leader, target, response = run(settings, work)
    show(settings, response, lambda: [f"Leadership transferred from {leader:x} to {target:x}"])


async def _leader(settings: Settings, client: RemoteClient) -> tuple[str, int]:
    """The leader's URL and ID. Raises Failed if the leader is not one of the endpoints."""
    found = await find_endpoint(client, settings, lambda status: status.leader == status.header.member_id)
    if found is None:
        raise Failed(f"no leader endpoint given at [{' '.join(settings.endpoints)}]", EXIT_BAD_ARGS)
    url, status = found
    return url, status.leader
