"""Commands of plugins have the flags, variables, messages and exit codes of the built-in ones."""

import click
import pytest
from click.testing import CliRunner

from tests.plugins.frontend.etcd.gateway.plugins import node_with
from tests.plugins.pages.console.gateway import Gateway
from trimaran_cli import main
from trimaran_cli.api import client_command, client_group, open_client, run


@client_command()
@click.argument("key")
def show(settings, key):
    with open_client(settings) as client:
        click.echo(client.get(key).value)


@client_command()
@click.argument("key")
def show_async(settings, key):
    click.echo(run(settings, lambda client: client.get(key)).value)


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with node_with(tmp_path_factory.mktemp("node")) as node:
        gateway = Gateway(node.client_urls[0])
        gateway.put(b"a", b"1")
        gateway.call("auth/user/add", name="root", password="secret")
        gateway.call("auth/user/grant", user="root", role="root")
        gateway.call("auth/enable")
        yield gateway.url


def test_variables_are_read_and_flags_override_them(endpoint):
    variables = {"ETCDCTL_ENDPOINTS": endpoint, "ETCDCTL_USER": "root:secret"}
    assert CliRunner().invoke(show, ["a"], env=variables).output == "1\n"
    variables["ETCDCTL_USER"] = "root:wrong"
    assert CliRunner().invoke(show, ["a", "--user=root:secret"], env=variables).output == "1\n"


def test_flags_may_come_before_the_name_of_a_subcommand(endpoint):
    group = client_group("mine")(lambda: None)
    group.add_command(show)
    assert CliRunner().invoke(group, ["--endpoints", endpoint, "--user", "root:secret", "show", "a"]).output == "1\n"


@pytest.mark.parametrize("command", [show, show_async], ids=lambda command: command.name)
@pytest.mark.parametrize(
    ("flags", "code"),
    [([], 1), (["--user=root:wrong"], 2), (["-w", "xml"], 4), (["--endpoints=ftp://"], 128)],
    ids=["no user", "wrong password", "unknown format", "invalid endpoint"],
)
def test_failure_is_reported_as_by_a_built_in_command(endpoint, command, flags, code):
    words = ["a", "--endpoints", endpoint, *flags]
    own, built_in = CliRunner().invoke(command, words), CliRunner().invoke(main, ["get", *words])
    assert own.stderr.startswith("Error: ")
    assert (own.exit_code, own.stderr) == (code, built_in.stderr)
    assert built_in.exit_code == code


def test_option_cannot_redefine_a_global_flag():
    with pytest.raises(TypeError, match="redefines the global flag --key"):
        client_command("mine")(click.option("--key")(lambda settings, key: None))
