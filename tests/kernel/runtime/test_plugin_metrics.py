"""Storage and auth plugins get the member's logger and metrics, and auth plugins are closed."""

from dataclasses import replace

import pytest
import trio

from tests.plugins.storage.on_server import on_server
from trimaran.hooks.auth import AuthError, AuthPlugin
from trimaran.hooks.loader import Plugins
from trimaran.metrics.family import Family, FamilyKind, Sample, gauge
from trimaran.node import NodeConfig, check_plugins
from trimaran.runtime.storage.stores import open_stores
from trimaran_server.lifecycle import open_node
from trimaran_testing import CallersContract, Provider
from trimaran_testing.recording import KeptLog


def callers(opened):
    def open_callers(given):
        opened(given)
        return type("Nobody", (), {"identify": lambda _self, _caller: None})()

    return AuthPlugin("mine", "", open_callers=open_callers)


def config(tmp_path, **settings):
    return NodeConfig(data_dir=tmp_path / "data", listen_client_urls=(), **settings)


def metrics_of(config, log=None):
    async def main():
        async with open_node(config, log=log or KeptLog()) as node:
            return list(node.figures())

    return trio.run(main)


def test_storage_plugin_logs_and_adds_metrics(tmp_path):
    log = KeptLog()
    assert "remote_open" in [each.name for each in metrics_of(config(tmp_path, **on_server(tmp_path / "server")), log)]
    assert "remote_opened" in repr(log.lines)


def test_reopened_store_replaces_its_collector(tmp_path):
    async def main():
        stores = open_stores(config(tmp_path, **on_server(tmp_path / "server")), Plugins())
        (first,) = stores.collectors.all()
        stores.reopen_state(lambda _files: None)
        (second,) = stores.collectors.all()
        assert second != first
        await stores.close()

    trio.run(main)


def test_faulty_and_repeated_collectors_do_not_break_the_metrics(tmp_path):
    def family(*labels):
        return Family("parts", FamilyKind.GAUGE, "", ("part",), [Sample(labels, 1)])

    def add(given):
        given.add_metrics(lambda: [gauge("broken", "", 1 / 0)])
        for labels in (("a",), ("a",), ("b",), ("too", "many")):
            given.add_metrics(lambda labels=labels: [family(*labels)])

    found = [each for each in metrics_of(config(tmp_path, auth_callers=[callers(add)])) if each.name == "parts"]
    assert [each.samples for each in found] == [[(("a",), 1), (("b",), 1)]]


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("run", [metrics_of, lambda given: trio.run(check_plugins, given, Plugins(), KeptLog())])
def test_auth_plugin_is_closed(tmp_path, run, fails):
    def refuse(_given):
        raise AuthError("no key")

    closed = []
    plugin = callers(lambda given: given.on_close(lambda: closed.append(1)))
    if fails:
        with pytest.raises(AuthError):
            run(config(tmp_path, auth_callers=[plugin, replace(callers(refuse), name="other")]))
    else:
        run(config(tmp_path, auth_callers=[plugin]))
    assert closed == [1]


def test_contract_suite_runs_the_closers(tmp_path):
    class Suite(CallersContract):
        def open(self, folder):
            return Provider(callers(lambda given: given.on_close(lambda: 1 / 0)))

    with pytest.raises(ZeroDivisionError):
        Suite().test_secrets_from_files_are_never_leaked(tmp_path)
