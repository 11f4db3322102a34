"""A member over a shared log crashes while it starts."""

from trimaran_testing.sim.plan_types import SHARED_LOG
from trimaran_testing.sim.script import scripted


def test_load_of_a_crashed_process_leaves_no_file_to_its_successor():
    with scripted(order=SHARED_LOG) as cluster:
        host = cluster.followers()[0]
        cluster.crash(host)
        cluster.slow_disk(host, delay_s=1)
        for half_seconds in range(1, 12):  # one of these crashes occurs while the load is on its way to the log
            cluster.launch(host)
            cluster.run(seconds=half_seconds / 2)
            cluster.crash(host)
            cluster.start(host)
            assert not host.volume.files
            cluster.crash(host)
        cluster.heal()
        cluster.start(host)
