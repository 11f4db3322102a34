"""The RPCs that run the console's tasks (console_tasks.py) in a member. Each request has JSON in its `value`."""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Final

import trio
from google.protobuf.wrappers_pb2 import StringValue

from trimaran.api import messages as pb
from trimaran.api.call import Access, OnLearners
from trimaran.hooks.services import AsyncServiceCall, ServiceMethod

#: Only for the console of the same release.
CONSOLE: Final = "/trimaran.Console/"
#: Whether each task only reads.
TASKS: Final = {"Recipes": True, "PreviewRevert": True, "Revert": False, "Requeue": False, "Discard": False}
#: Of each task, because it may hold many values.
_AT_ONCE: Final = 2
#: For each request of a task, so that one without a leader does not keep its turn.
_TIMEOUT_S: Final = 10


def task_methods() -> list[ServiceMethod]:
    return [
        ServiceMethod(
            CONSOLE + name,
            StringValue,
            partial(_run, trio.Semaphore(_AT_ONCE), name),
            access=Access.SERVICE,
            on_learners=OnLearners.READ_ONLY if only_reads else OnLearners.NONE,
            response=pb.MemberDescription,
            read_only=only_reads,
        )
        for name, only_reads in TASKS.items()
    ]


async def _run(turns: trio.Semaphore, name: str, call: AsyncServiceCall, request: StringValue) -> pb.MemberDescription:
    # Most members never need the client library, and its import must not stall this one.
    tasks = await trio.to_thread.run_sync(import_module, "trimaran_diagnostics.console_tasks")
    client = call.client.using(timeout_s=_TIMEOUT_S)
    async with turns:
        return pb.MemberDescription(json=await tasks.run_task(name, client, request.value))
