"""Runs the commands of a cluster from `trimaran cluster init`, as an operator would."""

import itertools
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

import trimaran
from tests.servers import child_environment, free_ports
from trimaran_cli import main
from trimaran_settings.keywords import resolve

#: The skipped checks depend on how busy the machine is.
DOCTOR = "trimaran doctor --skip syncs,elections,behind,clocks"
HEALTHY = "No problems found on 3 members.\n"


def shell(folder, script, code=0):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = child_environment() | {"PATH": path, "ETCDCTL_COMMAND_TIMEOUT": "30s", "ETCDCTL_DIAL_TIMEOUT": "30s"}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def as_root(folder, script, code=0):
    return shell(folder, f". client/env; {script}", code)


@contextmanager
def started(folder, **variables):
    command = [sys.executable, "-m", "trimaran", "cluster", "run", folder]
    environment = child_environment() | variables
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as runner:
        try:
            yield runner
        finally:
            runner.terminate()
            runner.wait()


def read_until(runner, text="Ready."):
    output = ""
    while text not in output:
        line = runner.stdout.readline()
        assert line, output
        output += line
    return output


def cli(*words, code=0):
    result = CliRunner().invoke(main, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def back_up(folder, value=b"v"):
    with trimaran.open_node_blocking(data_dir=folder / value.decode(), backup_url=str(folder / "backup")) as node:
        node.put("k", value)


def add_old_data(folders):
    for member in folders:
        (member / "data").mkdir()
        (member / "data/only-copy").touch()


def startable(folders):
    """The kinds of data with which these members would start."""
    kinds = set()
    for member in folders:
        with suppress(trimaran.ConfigError):
            data = resolve({"config_file": member / "member.toml"}).config.data_dir
            kinds.add("old" if (data / "only-copy").exists() else "new" if (data / "format").exists() else "none")
    return kinds


@pytest.fixture
def prod(tmp_path):
    hosts = ["--hosts", "127.0.0.1,127.0.0.1", "--port", free_ports(4)]
    (tmp_path / "backup").mkdir(exist_ok=True)
    cli("cluster", "init", tmp_path / "prod", *hosts, "--backup-url", tmp_path / "backup")
    return tmp_path / "prod"


def serial_number(path):
    return x509.load_pem_x509_certificate(path.read_bytes()).serial_number


def revoked(prod):
    return {each.serial_number for each in x509.load_pem_x509_crl((prod / "hosts/m2/ca.crl").read_bytes())}


def interruptions(prod, command, *words):
    """Yields copies of the directory in which the command has failed, one for each of its changes."""

    def rename(source, target, real=os.rename):
        if ".restoring" not in str(target) and next(count) == last:
            raise OSError("injected")
        real(source, target)

    for last in itertools.count():
        copy, count = shutil.copytree(prod, prod.with_name(f"copy{last}")), itertools.count()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "rename", rename)
            patch.setattr(os, "replace", rename)
            patch.setattr("trimaran.disk.fsync.rename_new", rename)
            if "injected" not in CliRunner().invoke(main, ["cluster", command, str(copy), *words]).output:
                assert last > 3
                return
        yield copy
