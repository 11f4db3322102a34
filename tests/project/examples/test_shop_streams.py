"""The event streams of both quick starts: they end, so a stop is clean, and a client that reconnects misses nothing."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from threading import Event
from uuid import uuid4

import httpx
import pytest

import trimaran
from tests.apps.cli.composed import shell
from tests.apps.host.shared.hosts import until
from tests.plugins.pages.console.browser import running_browser
from tests.project.examples.quickstart import EXAMPLES, SERVERS, EventSource, every_version, ready, serving

#: A busy machine may need more than the page's five seconds to stop. An endless stream exceeds any grace period.
LONG_GRACE = {"shop": "--timeout-graceful-shutdown=30", "django_quickstart": "--graceful-timeout=30"}
LISTEN = """
window.items = [];
window.opened = 0;
window.source = new EventSource("/events");
source.onmessage = (event) => items.push(JSON.parse(event.data));
source.onopen = () => opened++;
source.onerror = () => { if (opened === 1) fetch("/orders/cake", {method: "POST"}) };
"""


@pytest.fixture(params=SERVERS)
def folder(request, tmp_path):
    folder = shutil.copytree(EXAMPLES / request.param, tmp_path / request.param)
    shop = folder / "shop.py"
    shop.write_text(shop.read_text().replace("orders_per_minute: int = 10", "orders_per_minute: int = 10**6"))
    return folder


@pytest.mark.parametrize("variant", SERVERS)
def test_stream_lasts_less_than_half_of_the_documented_grace_period(variant):
    (stream_s,) = re.findall(r"end = time.monotonic\(\) \+ (\S+)", (EXAMPLES / variant / "shop.py").read_text())
    (grace_s,) = re.findall(r"graceful\S+ (\d+)", SERVERS[variant])
    assert float(stream_s) < int(grace_s) / 2


@contextmanager
def steady_orders(url, accepted):
    """Up to 20 orders a second. Each item has a name of its own."""

    def order():
        with httpx.Client(base_url=url, timeout=60, trust_env=False) as http:
            while not done.wait(0.05):
                item = uuid4().hex
                with suppress(httpx.TransportError):  # the server has stopped
                    if http.post(f"/orders/{item}").status_code == 202:
                        accepted.append(item)

    done = Event()
    with ThreadPoolExecutor() as pool:
        ordering = pool.submit(order)
        try:
            yield
        finally:
            done.set()
    ordering.result()


def stop_with_an_open_stream(folder, source, accepted):
    """Returns the stream's future. Orders arrive before and during the stop."""
    server = serving(folder, LONG_GRACE[folder.name], BACKUP_URL="backup")
    with ThreadPoolExecutor() as pool, ExitStack() as orders, server as http:
        orders.enter_context(steady_orders(ready(http).base_url, accepted))
        until(lambda: len(accepted) > 20)
        stream = pool.submit(source.read, http.base_url)
        until(lambda: source.items or stream.done())
    return stream


@pytest.mark.long
def test_stop_with_an_open_stream_makes_the_last_upload_and_loses_no_event(folder, capfd):
    source, accepted = EventSource(), []
    stream = stop_with_an_open_stream(folder, source, accepted)
    assert any(folder.glob("backup/closed-*"))  # without waiting: in a container, the host dies with the server
    assert not re.findall("SIGKILL|graceful shutdown exceeded", capfd.readouterr().err)
    stream.result()
    shell(folder, "trimaran snapshot restore backup --data-dir restored")
    with trimaran.open_store_blocking(folder / "restored") as store:
        assert {json.dumps(item).encode() for item in accepted} <= {kv.value for kv in every_version(store)}

    with ThreadPoolExecutor() as pool, serving(folder, "--workers=1", BACKUP_URL="backup") as http:
        with steady_orders(ready(http).base_url, accepted):
            until(pool.submit(source.read, http.base_url).done)  # an idle timeout would never end this stream
        with trimaran.connect_blocking(str(folder / "data")) as store:
            until(lambda: not store.work_queue("orders").count())
            shipments = [json.loads(kv.value) for kv in every_version(store) if is_shipment(kv)]
        until(lambda: source.read(http.base_url) or shipments[-1] in source.items)
    assert source.items == shipments
    assert set(accepted) <= set(shipments)
    assert len(shipments) == len(set(shipments))


def is_shipment(kv):
    """The daily report's deletions have no value."""
    return kv.name.startswith("shipped/") and kv.value


@pytest.mark.long
def test_client_of_a_quiet_shop_stays_ahead_of_compaction(folder):
    with serving(folder, "--workers=1") as http:
        source, url = EventSource(), ready(http).base_url
        with trimaran.connect_blocking(str(folder / "data")) as store:
            revision = [store.put("other", b"").revision for _ in range(3)][-1]
            until(lambda: source.read(url) or int(source.last_id) >= revision)
            store.compact(revision)
        assert http.post("/orders/tea").status_code == 202
        until(lambda: source.read(url) or source.items)
    assert source.items == ["tea"]


@pytest.mark.long
def test_browser_reconnects_and_gets_an_order_placed_between_two_streams(folder, tmp_path):
    with serving(folder, "--workers=1") as http, running_browser(tmp_path / "profile") as browser:
        page = browser.open(str(ready(http).base_url))
        page.run(LISTEN)
        page.until("items.length > 0")
        opened = page.run("opened")
        page.until(f"opened > {opened + 1}")  # a whole stream, which must not repeat the event
        assert page.run("items") == ["cake"]
