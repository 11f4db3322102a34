"""Several frontends on one member."""

import pytest
import trio

import trimaran
from tests.plugins.tasks.running import Log, under_trio, until
from trimaran.hooks.frontend import FrontendError, FrontendPlugin
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.node import ConfigError, check_plugins
from trimaran_settings.keywords import resolve
from trimaran_settings.selection import check_options
from trimaran_support.tcp_frontend import tcp_frontend

HTTP, TCP = "http://127.0.0.1:0", "tcp://127.0.0.1:0"


class Recorder:
    """A frontend without options or sockets."""

    def __init__(self, name, fails=""):
        self.steps, self.fails = [], fails
        self.plugin = FrontendPlugin(name, "", self.open, check=lambda _: self.step("check"))

    def step(self, name):
        self.steps.append(name)
        if name == self.fails:
            raise FrontendError(name)

    def open(self, served, options):
        self.step("open")
        self.urls = options.urls
        return self

    async def serve(self):
        self.step("serve")
        await trio.sleep_forever()

    def close(self):
        self.step("close")


def settings(first, second, options=None, **others):
    tables = {"frontend.second": {"listen_urls": TCP} if options is None else options}
    given = {"storage": "memory", "listen_client_urls": HTTP, "frontend": [first, second], "plugin_options": tables}
    return given | others


@pytest.mark.parametrize("urls", [(HTTP,), ()])
@under_trio
async def test_each_frontend_has_its_own_urls_and_only_the_first_is_advertised(urls):
    first, second = Recorder("first"), Recorder("second")
    async with trimaran.open_node(**settings(first.plugin, second.plugin, listen_client_urls=urls)) as node:
        assert node.client_urls == urls
        assert [tuple(each.client_urls) for each in await node.cluster.members()] == [urls]
        assert second.urls == [TCP]
    assert second.steps == ["check", "open", "serve", "close"]
    assert first.steps == (second.steps if urls else [])


@pytest.mark.parametrize("step", ["check", "open", "serve", "close"])
@under_trio
async def test_failure_of_one_frontend_closes_the_others(step):
    first, second = Recorder("first"), Recorder("second", fails=step)
    with pytest.raises(FrontendError, match=step):
        async with trimaran.open_node(**settings(first.plugin, second.plugin)):
            await until(lambda: "serve" in second.steps)
    assert first.steps[-1] == ("check" if step == "check" else "close")


@pytest.mark.parametrize(
    ("options", "others", "problem"),
    [
        ({}, {}, "frontend.second.listen_urls="),
        ({"listen_urls": 6379}, {}, "not 6379"),
        ({"listen_urls": "https://127.0.0.1:0"}, {}, "has no TLS"),
        ({"listen_urls": TCP, "typo": 1}, {}, "typo"),
        ({"listen_urls": "tcp://127.0.0.1:1"}, {"listen_client_urls": "http://127.0.0.1:1"}, "both listen"),
        ({}, {"frontend": "etcd,etcd"}, "twice"),
        ({}, {"frontend": ""}, "is empty"),
        (None, {"frontend": "etcd,second"}, "second"),
        (None, {"plugin_option": [f"frontend.etcd.listen_urls={HTTP}"]}, "use --listen-client-urls"),
    ],
)
@under_trio
async def test_preflight_and_start_refuse_the_same_mistakes(options, others, problem):
    given = settings("etcd", tcp_frontend("second", "", None), options, **others)
    with pytest.raises((ConfigError, FrontendError, PluginError), match=problem):
        await check_plugins(resolve(given).config, Plugins(), Log())
    with pytest.raises((ConfigError, FrontendError, PluginError), match=problem):
        async with trimaran.open_node(**given):
            pass


def test_certificate_rules_are_never_ignored_silently():
    def report(url):
        return check_options(
            resolve(settings("etcd", "second", {"listen_urls": url}, client_crl_file="crl")).config, Plugins()
        )

    with pytest.raises(ConfigError, match="--client-crl-file would have no effect, because no client URL uses TLS"):
        report(TCP)
    with pytest.raises(ConfigError, match="--client-crl-file would have no effect on the frontend second"):
        report("https://127.0.0.1:0")


def test_single_frontend_stays_a_name():
    assert resolve({"frontend": "other"}).config.frontend == "other"
