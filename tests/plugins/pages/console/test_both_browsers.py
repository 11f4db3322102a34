"""In Chromium and in Firefox: a field keeps every byte, and a watch reconnects without a silent gap."""

import json
from random import Random

import pytest

from tests.lib.client.proxy import Proxy
from tests.plugins.pages.console.firefox import running_firefox
from tests.plugins.pages.console.gateway import Gateway
from tests.servers import running, trimaran

pytestmark = pytest.mark.long

WRITING = "--plugin-option=pages.console.write=true"
WATCHED = "[...document.querySelectorAll('[data-view=watch] tbody tr')].map((each) => each.cells[3].innerText)"
PIECES = [
    *(b"a", b" ", b"\\", b"\\n", b"\\x41", b"\\\\", b"C:\\temp", b"\t", b'"'),
    *(each.encode() for each in "ü😀\ufeff\u2028"),
]
#: Each value has the pieces of one of these besides.
EXTRAS = [[], [b"\n"], [b"\r\n"], [b"\n", b"\r\n", b"\r"], [b"\0", b"\x7f", b"\n"], [b"\xff", b"\xc3", b"\r\n"]]


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running(trimaran(tmp_path_factory.mktemp("member"), "--storage", "memory", WRITING)) as server:
        yield server


@pytest.fixture(scope="module")
def firefox(tmp_path_factory):
    with running_firefox(tmp_path_factory.mktemp("firefox")) as page:
        yield page


@pytest.fixture(params=["Chromium", "Firefox"])
def open_in_each(request):
    if request.param == "Chromium":
        return request.getfixturevalue("open_page")
    page = request.getfixturevalue("firefox")

    def open_console(url, view):
        page.go("about:blank")
        page.go(f"{url}/console#{view}")
        return page

    return open_console


def random_bytes(random):
    return b"".join(random.choices(PIECES + 3 * random.choice(EXTRAS), k=random.randrange(1, 12)))


def quoted(data):
    return "".join(f"%{octet:02X}" for octet in data)


def switch(page, name, times):
    for _ in range(times):
        page.run(f"document.querySelector('input[name={name}]').click()")


def test_switching_escapes_never_changes_a_value_or_a_name(member, gateway, open_in_each):
    random = Random(1)
    page = open_in_each(member.url, "users")
    for number in range(30):
        key, value = b"%d/" % number + random_bytes(random), random_bytes(random)
        gateway.delete(key)
        revision = gateway.put(key, value)
        page.run(f"location.hash = 'keys?key={quoted(key)}&prefix={quoted(key)}&search={quoted(key)}'")
        page.until_text(f"revision {revision}", "#seen")
        page.until("!!document.querySelector('textarea')")
        for name in ("escapes", "prefix-escapes", "search-escapes"):
            switch(page, name, random.randrange(4))
        page.run("document.querySelector('details').open = true")
        page.click("Put")
        page.until_text("Written at revision", ".result")
        assert gateway.get(key) == value
        page.click("Show")
        page.until_text("1 result in 1 key")
        page.click("New key")
        switch(page, "new-key-escapes", random.randrange(4))
        page.click("Create")
        page.until_text("This key already exists.")


def test_typed_text_is_stored_as_it_is(member, gateway, open_in_each):
    random = Random(2)
    page = open_in_each(member.url, "keys")
    for number in range(15):
        key = f"typed/{random.random()}/{id(page)}/".encode() + b"".join(random.choices(PIECES[:7], k=6))
        value = b"".join(random.choices([*PIECES, b"\n"], k=10))
        page.click("New key")
        for name, data in (("new-key", key), ("new-value", value)):
            page.run(f"document.querySelector('[name={name}]').value = {json.dumps(data.decode())}")
        switch(page, "escapes", number % 3)
        page.click("Create")
        page.until_text("Created at revision", ".panel")
        assert gateway.get(key) == value


def test_watch_names_the_gap_before_a_late_start_and_continues_after_an_outage(member, gateway, open_in_each):
    with Proxy(member.port) as proxy:
        page = open_in_each(proxy.url, "watch")
        page.until_text("Not watching.")
        proxy.cut()
        page.click("Watch", "form button")
        page.until_text("has not begun")
        missed = gateway.put(b"missed", b"")
        proxy.heal()
        page.until_text(f"changes before revision {missed + 1} are missing")
        gateway.put(b"before", b"")
        page.until_text("before", "tbody")
        proxy.cut()
        page.until_text("it continues where it stopped")
        Gateway(member.url).put(b"meanwhile", b"")
        proxy.heal()
        page.until_text("meanwhile", "tbody")
        assert page.run(WATCHED) == ["meanwhile", "before"]
