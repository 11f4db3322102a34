"""Both variants of docs/quickstart.md, with real workers and the page's commands."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from threading import Event

import httpx
import pytest

import trimaran
from tests.apps.cli.composed import shell
from tests.apps.cli.s3_server import BUCKET, environment, seaweedfs
from tests.apps.host.shared.hosts import has_host, replace_host, until
from tests.project.examples.quickstart import (
    DJANGO_TEST,
    EXAMPLES,
    GROW,
    PAGE,
    RESTORE,
    SERVERS,
    USE,
    EventSource,
    every_version,
    ready,
    serving,
)
from tests.servers import free_ports


def test_page_shows_the_examples():
    *service, test, settings = re.findall(r"```py\n(.*?)```", PAGE, re.DOTALL)
    assert "\n\n".join(service) == (EXAMPLES / "shop/shop.py").read_text()
    assert test == (EXAMPLES / "shop/test_shop.py").read_text()
    assert settings in (EXAMPLES / "django_quickstart/settings.py").read_text()


@pytest.fixture(params=SERVERS)
def folder(request, tmp_path):
    return shutil.copytree(EXAMPLES / request.param, tmp_path / request.param)


def shipped(http, number):
    source, url = EventSource(), ready(http).base_url
    until(lambda: source.read(url) or len(source.items) >= number)
    return source.items


@pytest.mark.long
def test_its_own_tests_pass(folder):
    command, result = ("pytest", "1 passed") if folder.name == "shop" else (DJANGO_TEST, "Found 1 test")
    assert result in shell(folder, command)


@pytest.mark.long
def test_service_runs_is_restored_and_grows_into_members_in_its_workers(folder):
    with serving(folder, BACKUP_URL="backup") as http:
        ready(http)
        until(lambda: "since the last report" in (folder / "output").read_text())
        assert "jobs/report" in shell(folder, USE.replace("localhost:8000", f"--noproxy '*' {http.base_url}"))
        assert shipped(http, 1) == ["tea"]
        replace_host(folder / "data")
        assert shipped(http, 1) == ["tea"]
        until(lambda: http.post("/orders/cake").status_code == 503)
    until(lambda: not has_host(folder / "data"))
    shell(folder, RESTORE)
    with serving(folder, "--workers=1", BACKUP_URL="backup") as http:
        assert (shipped(http, 1), http.post("/orders/cake").status_code) == (["tea"], 503)
        with http.stream("GET", "/events", headers={"Last-Event-ID": "9999"}) as events:
            assert 1 < int(next(events.iter_lines()).removeprefix("id: ")) < 9999
        shell(folder, "trimaran --endpoints ./data put shipped/later '\"jam\"'")
    until(lambda: not has_host(folder / "data"))
    shell(folder, f"{GROW} --port {free_ports(6)}")
    with ExitStack() as stack:
        members = [stack.enter_context(serving(folder, "--workers=1", STORE=f"prod/m{n}/member.toml")) for n in "123"]
        assert [shipped(each, 2) for each in members] == [["tea", "jam"]] * 3
    assert (folder / "output").read_text().count("since the last report") == 1


@pytest.mark.long
def test_rolling_deployment_on_s3_under_load_loses_no_order(folder, tmp_path):
    def order():
        # It has its own client, because one that another thread closes during a request may leak a socket.
        with httpx.Client(timeout=routes[0].timeout, trust_env=False) as client:
            for number in count():
                if done.is_set():
                    return
                with suppress(httpx.TransportError):  # its server has just stopped
                    if client.post(routes[-1].base_url.join(f"/orders/{number}")).status_code == 202:
                        accepted.append(str(number))

    def more_orders():
        before = len(accepted)
        until(lambda: len(accepted) > before + 20)

    def container(name):
        stack = containers.enter_context(ExitStack())
        http = stack.enter_context(serving(folder, **variables, STORE=name))
        return ready(http), stack

    for source in folder.glob("*.py"):
        text = source.read_text().replace("backup_url=", "backup_restore=True, backup_url=")
        text = text.replace('"backup_url":', '"backup_restore": True, "backup_url":')
        source.write_text(text.replace("orders_per_minute: int = 10", "orders_per_minute: int = 10**6"))
    accepted, routes, done = [], [], Event()
    with ExitStack() as containers, ThreadPoolExecutor() as pool:
        (tmp_path / "s3").mkdir()
        (s3 := seaweedfs(tmp_path / "s3")).start()
        containers.callback(s3.kill)
        variables = environment(s3.url) | {"BACKUP_URL": f"s3://{BUCKET}/shop/"}
        http, running = container("first")
        routes.append(http)
        load = pool.submit(order)
        try:
            for name in ("second", "third"):
                more_orders()
                http, standby = container(name)
                more_orders()
                routes.append(http)
                running.close()
                running = standby
            more_orders()
        finally:
            done.set()
        load.result()
        with trimaran.connect_blocking(str(folder / "third")) as store:
            values = {kv.value.decode(errors="replace").strip('"') for kv in every_version(store)}
        assert set(accepted) <= values
