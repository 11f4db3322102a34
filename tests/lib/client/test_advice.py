"""Common first mistakes get an error or a warning that says what to do."""

import re

import pytest
from click.testing import CliRunner

import trimaran
from tests.apps.cli.composed import shell
from trimaran import errors
from trimaran_cli import main


@pytest.mark.long
@pytest.mark.posix
def test_directory_without_a_store_says_how_to_create_one(tmp_path):
    for command in (["doctor"], ["get", "k"]):
        said = (
            CliRunner().invoke(main, ["--endpoints", str(tmp_path / "data"), "--dial-timeout", "0.2s", *command]).stderr
        )
        assert ("create a store" in said, "TLS" in said) == (True, False)
    client = trimaran.connect_blocking(str(tmp_path / "data"), dial_timeout_s=0.2)
    with client, pytest.raises(errors.ApiError, match="create a store with"):
        client.get("k")
    shell(tmp_path, re.search("create a store with `(.*?)`", said)[1])
    shell(tmp_path, "trimaran --endpoints ./data put k v")


def test_loop_over_a_watch_says_to_use_with():
    with trimaran.open_node_blocking(storage="memory") as node:
        with pytest.raises(TypeError, match="use `with "):
            iter(node.watch("k"))
        with pytest.raises(TypeError, match="use `async with "):
            iter(node._inner.watch("k"))


def test_max_keys_keeps_a_full_queue_drainable():
    limits = {"admission.limits": {"prefixes": {"orders/jobs/": {"max_keys": 2}}}}
    with trimaran.open_node_blocking(storage="memory", admission="limits", plugin_options=limits) as node:
        orders = node.work_queue("orders")
        orders.enqueue(b"1"), orders.enqueue(b"2")
        with pytest.raises(errors.NoSpace):
            orders.enqueue(b"3")
        for _ in range(2):
            with orders.take(timeout_s=60):
                pass
        assert orders.count() == 0
