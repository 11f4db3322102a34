"""The compose file, as Docker Compose reads it, with its services run as processes."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.project.deploy.containers import Containers, image_instruction
from tests.project.deploy.writer import writing
from tests.servers import REPOSITORY, require_tool

pytestmark = pytest.mark.long


def test_the_services_form_a_cluster_that_survives_a_lost_volume(tmp_path):
    command = [require_tool("docker-compose"), "-f", REPOSITORY / "deploy/compose.yaml", "config", "--format", "json"]
    services = json.loads(subprocess.check_output(command, env={"HOME": str(tmp_path)}, timeout=60))["services"]
    assert len(services) == 3
    with Containers(tmp_path, {name: name for name in services}.__getitem__) as containers:

        def start(name):
            service = services[name]
            assert (
                Path(service["build"]["context"], service["build"]["dockerfile"]) == REPOSITORY / "deploy/Containerfile"
            )
            entrypoint = json.loads(image_instruction("ENTRYPOINT"))
            mounts = {volume["target"]: tmp_path / volume["source"] for volume in service["volumes"]}
            containers.start(name, entrypoint + service["command"], service["environment"], mounts)

        for name in services:
            start(name)
        for name, server in containers.running.items():
            containers.wait_until(name, server.healthy)
        with writing(containers) as writer:
            containers.running["m1"].kill()
            shutil.rmtree(tmp_path / "m1")
            start("m1")
            containers.wait_until("m1", containers.running["m1"].healthy)
            writer.check()

        assert containers.health_check("m1").returncode == 0
        for name in ("m2", "m3"):
            containers.running[name].kill()
        without_quorum = containers.health_check("m1")
        assert without_quorum.returncode == 1
        assert json.loads(without_quorum.stderr)["health"] == "false"
