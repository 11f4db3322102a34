"""Builds the Containerfile and runs members in the image. Needs Debian, root, podman, buildah and mmdebstrap.

The base images are made from the system's apt sources, and chroot isolation stands in for a container runtime. So no
registry is contacted, and the test also runs inside a container.
"""

import json
import os
import platform
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
import trustme

from tests.project.deploy.containers import WITHIN_S
from tests.project.deploy.secured import enable_auth, run_with_tls, tls_secret, write_files
from tests.servers import REPOSITORY, child_environment, free_port, require_tool
from tests.system.cluster.harness import wait_for

pytestmark = [
    pytest.mark.skipif(not os.environ.get("TRIMARAN_CONTAINER"), reason="builds the image: TRIMARAN_CONTAINER=1"),
    pytest.mark.long,
    pytest.mark.timeout(2700),
]

RUNTIME_PACKAGES = "python3,python3-venv,passwd,libstdc++6"
BUILD_PACKAGES = f"{RUNTIME_PACKAGES},python3-dev,gcc,libc6-dev"


def output(*command):
    done = subprocess.run(command, env=child_environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Engine:
    """Podman and Buildah, with their images and containers in `directory`."""

    def __init__(self, directory):
        self.directory = directory
        storage = ["--root", directory / "root", "--runroot", directory / "run", "--storage-driver", "vfs"]
        self.podman = [require_tool("podman"), *storage]
        self.buildah = [require_tool("buildah"), *storage]

    def make_base(self, name, packages):
        """An image whose pip uses the same index and CAs as the system's."""
        release = platform.freedesktop_os_release()["VERSION_CODENAME"]
        query = ("--format", "deb $(REPO_URI) $(RELEASE) main", "Origin: Debian", f"Codename: {release}")
        sources = sorted(set(output("apt-get", "indextargets", *query).splitlines()))
        apt, pip, archive = (self.directory / each for each in ("apt.conf", "pip.conf", "base.tar"))
        apt.write_text(output("apt-config", "dump", "Acquire"))
        pip.write_text(f"[global]\ncert = /etc/pip-ca.crt\n{_index_setting()}")
        uploads = {pip: "/etc/pip.conf", ssl.get_default_verify_paths().cafile: "/etc/pip-ca.crt"}
        hooks = [f"--customize-hook=upload {shlex.quote(str(file))} {target}" for file, target in uploads.items()]
        options = ("--variant=essential", f"--include={packages}", f"--aptopt={apt}", *hooks)
        output(require_tool("mmdebstrap"), *options, release, archive, *sources)
        output(*self.podman, "import", "--change", "ENV PATH=/usr/sbin:/usr/bin", archive, name)

    def build(self, **arguments):
        """The command in the Containerfile's header."""
        lines = (REPOSITORY / "deploy/Containerfile").read_text().splitlines()
        (documented,) = [line.split()[3:] for line in lines if line.startswith("#   podman build ")]
        options = ["--isolation=chroot", "--pull-never", "--layers=false"]
        options += [f"--build-arg={name}={value}" for name, value in arguments.items()]
        command = [*self.podman, "build", *options, *documented]
        return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)


def _index_setting():
    """The variable comes last, and overrides the files."""
    settings = dict(line.split("=", 1) for line in output(sys.executable, "-m", "pip", "config", "list").splitlines())
    found = [settings[key] for key in ("global.index-url", ":env:.index-url") if key in settings]
    return f"index-url = {shlex.split(found[-1])[0]}\n" if found else ""


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    engine = Engine(tmp_path_factory.mktemp("engine"))
    engine.make_base("base-runtime", RUNTIME_PACKAGES)
    yield engine
    shutil.rmtree(engine.directory)  # several GB


@pytest.fixture(scope="module")
def image(engine):
    """The configuration of the image `trimaran`."""
    engine.make_base("base-build", BUILD_PACKAGES)
    done = engine.build(BUILD_IMAGE="base-build", RUNTIME_IMAGE="base-runtime", COMMIT="abc1234")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(output(*engine.buildah, "inspect", "--type=image", "trimaran"))["Docker"]["config"]


@contextmanager
def launched(command, log):
    """Buildah runs the member as a descendant, so the whole process group is killed."""
    with log.open("wb") as file:
        process = subprocess.Popen(
            command, env=child_environment(), stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
        )
    try:
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        sys.stderr.write(log.read_text())


@pytest.mark.parametrize("user", [None, "1000650000:0"], ids=["own user", "user assigned by OpenShift"])
def test_a_member_with_tls_and_auth_runs_in_the_image_and_is_healthy(engine, image, tmp_path, user):
    address, files = f"127.0.0.1:{free_port()}", tmp_path / "files"
    settings = f"""
        listen-client-urls = "https://{address}"
        cert-file = "/mnt/tls.crt"
        key-file = "/mnt/tls.key"
        trusted-ca-file = "/mnt/ca.crt"
        client-cert-auth = true
    """
    write_files(files, tls_secret(trustme.CA()) | {"trimaran.toml": settings})
    container = output(*engine.buildah, "from", "--pull-never", "trimaran").strip()
    options = ["--isolation=chroot", f"--volume={files}:/mnt:ro", *([f"--user={user}"] if user else [])]
    inside = [*engine.buildah, "run", *options, container, "--"]
    assert output(*inside, "id", "-u").strip() == (user or image["User"]).partition(":")[0] != "0"
    assert output(*inside, "trimaran", "--version").endswith("commit abc1234 (compiled)\n")

    kind, *health_check = image["Healthcheck"]["Test"]
    assert kind == "CMD"

    def is_healthy():
        return subprocess.run([*inside, *health_check], capture_output=True, check=False).returncode == 0

    assert not is_healthy()
    flags = ["--config-file=/mnt/trimaran.toml", f"--listen-peer-urls=http://127.0.0.1:{free_port()}"]
    with launched([*inside, *image["Entrypoint"], *flags], tmp_path / "log") as member:
        wait_for("the member is healthy", lambda: member.poll() is not None or is_healthy(), WITHIN_S)
        client = partial(run_with_tls, files, address)
        client("put", "key", "value")
        enable_auth(client)
        assert "value" in client("get", "key", "--user", "root:secret")
        assert is_healthy()
        assert "member" in output(*inside, "ls", "/var/lib/trimaran/data").split()
        assert "Warning" not in (tmp_path / "log").read_text()


def test_the_build_fails_without_a_compiler(engine):
    done = engine.build(BUILD_IMAGE="base-runtime", RUNTIME_IMAGE="base-runtime")
    assert done.returncode != 0
    assert "TRIMARAN_COMPILE is set, but" in done.stdout + done.stderr


def test_the_build_context_has_only_the_sources(engine, tmp_path):
    wanted = {"pyproject.toml", "kernel/trimaran/build.py"}
    for name in (*wanted, "tls.key", ".venv/bin/python", "default.trimaran/member", "kernel/__pycache__/build.pyc"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    shutil.copy(REPOSITORY / ".dockerignore", tmp_path)
    (tmp_path / "Containerfile").write_text("FROM scratch\nCOPY . /\n")
    output(*engine.podman, "build", "--isolation=chroot", "-t", "context", tmp_path)
    root = Path(output(*engine.podman, "image", "mount", "context").strip())
    assert {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()} == wanted
