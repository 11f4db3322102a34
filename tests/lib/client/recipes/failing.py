"""Consumers that fail in a chosen way."""

from contextlib import suppress

import anyio
import pytest

from trimaran import errors
from trimaran.recipes import JobLost, QueueEmpty


async def consume(queue, way="raises"):
    """Take a job, and fail in this way unless it is good."""
    with suppress(ZeroDivisionError, JobLost), anyio.CancelScope() as scope:
        async with queue.take() as job:
            if job.value == b"good":
                pass
            elif way == "raises":
                raise ZeroDivisionError
            elif way == "releases":
                await job.release()
            elif way == "dies":
                await job.session.client.lease_revoke(job.session.lease_id)
                await job.wait_lost()
            else:
                scope.cancel()
                await anyio.sleep_forever()
    with suppress(errors.LeaseNotFound):  # a cancelled consumer does not wait for this
        await job.session.client.lease_revoke(job.session.lease_id)
    return job


async def assert_empty(queue):
    with pytest.raises(QueueEmpty):
        await queue.take(timeout_s=0).__aenter__()
