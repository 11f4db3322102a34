"""Pages plugins add views to the console's menu, which call services as the logged-in user."""

from types import SimpleNamespace

import pytest

import trimaran
from tests.plugins.frontend.etcd.gateway.plugins import documented, node_with
from tests.plugins.pages.console.gateway import Gateway, b64
from tests.plugins.pages.console.world import READER_PASSWORD, ROOT_PASSWORD, appoint
from trimaran.hooks.pages import MenuItem, Page, PagesPlugin

INCREMENT = "services/example.Counter/Increment"
HOSTILE = "<img src=x onerror=alert(1)>"
PAGES = {
    "/mine/add.js": Page(
        "text/javascript",
        b"export default async (place, { call, user }) =>"
        b' place.append(`${user} counted ${(await call("%s")).value}`);' % INCREMENT.encode(),
    ),
    "/mine/broken.js": Page("text/javascript", b"export default () => { throw new Error('<b>oops</b>'); };"),
    "/mine/text": Page("text/plain", b""),
    "//elsewhere/view.js": Page("text/javascript", b""),
}


def with_menu(*menu):
    return PagesPlugin("mine", "", lambda options: SimpleNamespace(pages=PAGES, methods=options.methods, menu=menu))


MINE = with_menu(MenuItem("Add", "/mine/add.js"), MenuItem(HOSTILE, "/mine/broken.js"))


def log_in(page, user, password):
    page.fill("input[name=user]", user)
    page.fill("input[name=password]", password)
    page.press("Enter")


@pytest.mark.long
def test_views_of_plugins_work_in_a_read_only_console(tmp_path, open_page):
    with node_with(tmp_path, services=[documented("services")], pages=[MINE, "console", documented("pages")]) as node:
        gateway = Gateway(node.client_urls[0])
        page = open_page(gateway.url, "/notice/view.js")
        page.until_text("0 visits")
        gateway.call(INCREMENT, value=b64(b"visits"))
        page.until_text("1 visits")
        assert page.text("nav [aria-current]") == "Visits"
        page.click("Add", "nav button")
        page.until_text("the console is read-only")
        page.click(HOSTILE, "nav button")
        page.until_text("<b>oops</b>")
        assert page.text("main h2") == HOSTILE
        assert page.run("document.querySelectorAll('img, b').length") == 0


@pytest.mark.long
def test_view_calls_its_service_as_the_logged_in_user(tmp_path, open_page):
    options = {"pages.console": {"write": True}}
    with node_with(
        tmp_path, services=[documented("services")], pages=["console", MINE], plugin_options=options
    ) as node:
        appoint(Gateway(node.client_urls[0]))
        page = open_page(node.client_urls[0], "/mine/add.js")
        log_in(page, "carol", READER_PASSWORD)
        page.until_text("permission denied")
        page.click("Log out")
        log_in(page, "root", ROOT_PASSWORD)
        page.until_text("State size")
        page.click("Add", "nav button")
        page.until_text("root counted 1")


@pytest.mark.parametrize(
    ("item", "reason"),
    [
        (("A", "/mine/add.js"), "must be a list of MenuItem"),
        (MenuItem("", "/mine/add.js"), "has no title"),
        (MenuItem("A", "/console/main.js"), "one of its plugin's pages"),
        (MenuItem("A", "//elsewhere/view.js"), "one of its plugin's pages"),
        (MenuItem("A", "/mine/text"), "content type"),
    ],
)
def test_invalid_menu_item_is_reported_at_startup(tmp_path, item, reason):
    with pytest.raises(trimaran.PagesError, match=reason), node_with(tmp_path, pages=["console", with_menu(item)]):
        pass


@pytest.mark.parametrize("field", [("x-note", "a\r\nset-cookie: b"), ("x note", "a"), ("x-note", "é")])
def test_invalid_header_of_a_page_is_reported_at_startup(tmp_path, field):
    pages = {"/mine/text": Page("text/plain", b"", [field])}
    plugin = PagesPlugin("mine", "", lambda options: SimpleNamespace(pages=pages, methods=options.methods))
    with (
        pytest.raises(trimaran.PagesError, match="/mine/text has the invalid header"),
        node_with(tmp_path, pages=[plugin]),
    ):
        pass
