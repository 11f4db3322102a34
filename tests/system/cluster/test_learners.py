"""A learner as a process, which is promoted as its command line asks."""

from __future__ import annotations

import pytest

from tests.system.cluster.harness import Cluster, cluster_of, events, wait_for

pytestmark = [pytest.mark.long, pytest.mark.cluster]


def is_learner(cluster: Cluster, name: str) -> bool:
    listed = cluster.client("m1").members()
    return next(bool(member.isLearner) for member in listed if cluster.members[name].id == member.ID)


def test_auto_promote_learner_is_promoted_automatically() -> None:
    with cluster_of(1, "--no-strict-reconfig-check", memory=True) as cluster:
        flags = ("--learner-mode", "auto-promote", "--learner-promote-wait", "1s")
        learner = cluster.add(through="m1", learner=True, flags=flags)
        cluster.join(learner.name)
        cluster.wait_healthy(learner.name)
        # The learner may get its own name and URLs from the snapshot, and must not wait for them until a timeout.
        assert not events(cluster, learner.name, "publish_failed")
        wait_for("the promotion", lambda: not is_learner(cluster, learner.name))
        wait_for("it knows of that itself", lambda: cluster.client(learner.name).put(b"k", b"v"))
