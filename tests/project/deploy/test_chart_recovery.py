"""The procedure of deploy/README.md after the loss of a quorum, with the chart's rendered commands run as processes."""

import json
import os
import shutil
import subprocess
from functools import partial

import pytest
import trustme

from tests.project.deploy.helm import SECURED, only, pod_template, render
from tests.project.deploy.release import Release
from tests.project.deploy.secured import enable_auth, run_with_tls, tls_secret, write_files

pytestmark = pytest.mark.long


def recovery(survivor, **more):
    return {"recovery": {"survivor": survivor, "id": "today", **more}}


def test_a_cluster_with_tls_and_auth_recovers_from_a_pod_that_is_not_a_founder(tmp_path):
    clients = trustme.CA()
    write_files(tmp_path, tls_secret(clients))
    values = {"replicas": 4, "tls": SECURED["tls"]}
    with Release(tmp_path, {"server-tls": tls_secret(clients), "peer-tls": tls_secret(trustme.CA())}) as release:

        def client(pod, *arguments):
            return run_with_tls(tmp_path, release.address(pod, 2379), *arguments)

        def as_root(pod, *arguments):
            return client(pod, *arguments, "--user", "root:secret")

        def forced():
            return {pod: each.log_path.read_text().count("cluster_forced") for pod, each in release.running.items()}

        release.apply(values)
        enable_auth(partial(client, "trimaran-3"))
        as_root("trimaran-3", "put", "before", "1")
        # trimaran-2 keeps its data too, but two of four members are not a quorum.
        release.destroy("trimaran-0")
        release.destroy("trimaran-1")

        release.apply_and_delete_pods(values | recovery("trimaran-3"))
        release.wait_all_ready()
        assert (release.volume("trimaran-2") / "before-recovery-today-trimaran-3/data/state.db").exists()

        # The survivor misses a write, and then the operator repeats both steps.
        release.stop("trimaran-3")
        as_root("trimaran-0", "put", "after", "2")
        release.apply_and_delete_pods(values | recovery("trimaran-3"))
        release.wait_all_ready()

        release.apply(values)
        assert forced() == {"trimaran-0": 0, "trimaran-1": 0, "trimaran-2": 0, "trimaran-3": 1}
        assert as_root("trimaran-3", "get", "", "--prefix").split() == ["after", "2", "before", "1"]
        members = json.loads(as_root("trimaran-0", "member", "list", "-w", "json"))["members"]
        assert sorted(each["name"] for each in members) == release.pods


@pytest.fixture
def is_forced(tmp_path):
    """Starts a pod's command on the volume `tmp_path`, with a `trimaran` that only prints its arguments."""
    write_files(tmp_path / "bin", {"trimaran": '#!/bin/sh\necho "$@"\n'})
    (tmp_path / "bin/trimaran").chmod(0o755)

    def start(pod, values):
        (container,) = pod_template(only(render(values), "StatefulSet"))["spec"]["containers"]
        command = [part.replace("/var/lib/trimaran", str(tmp_path)) for part in container["command"]]
        environment = {"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}", "POD_NAME": pod}
        arguments = subprocess.check_output([*command, "serve"], env=environment, text=True).split()
        assert arguments[0] == "serve"
        return "--force-new-cluster" in arguments

    return start


def test_a_survivor_without_data_is_not_forced_even_after_it_has_joined(tmp_path, is_forced):
    assert not is_forced("trimaran-1", recovery("trimaran-1"))
    write_files(tmp_path / "data", {"member": ""})
    assert not is_forced("trimaran-1", recovery("trimaran-1"))


def test_deleting_the_copy_does_not_force_the_survivor_again(tmp_path, is_forced):
    write_files(tmp_path / "data", {"member": ""})
    assert is_forced("trimaran-1", recovery("trimaran-1"))
    shutil.rmtree(tmp_path / "before-recovery-today-trimaran-1")
    assert not is_forced("trimaran-1", recovery("trimaran-1"))


def test_choosing_another_survivor_or_id_starts_a_new_recovery(tmp_path, is_forced):
    write_files(tmp_path / "data", {"member": ""})
    assert not is_forced("trimaran-2", recovery("trimaran-1"))
    assert is_forced("trimaran-2", recovery("trimaran-2"))
    assert not is_forced("trimaran-2", recovery("trimaran-2"))
    assert is_forced("trimaran-2", recovery("trimaran-2", id="tomorrow"))


def test_a_member_does_not_start_if_its_data_cannot_be_copied_unless_the_copy_is_skipped(tmp_path, is_forced):
    write_files(tmp_path / "data", {"member": ""})
    write_files(tmp_path / "bin", {"cp": "#!/bin/sh\nexit 1\n"})
    (tmp_path / "bin/cp").chmod(0o755)
    with pytest.raises(subprocess.CalledProcessError):
        is_forced("trimaran-1", recovery("trimaran-1"))
    assert is_forced("trimaran-1", recovery("trimaran-1", skipCopy=True))
