"""Make the pictures of docs/console.md: `python -m tests.plugins.pages.console.screenshots`, with a browser installed.

Decides what each picture shows. Three members run as real processes, with a store as in `world.py`; each picture is
taken when a condition is true. There are few colours, so a palette keeps the files small.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.plugins.pages.console.browser import Page, running_browser
from tests.plugins.pages.console.gateway import Gateway
from tests.plugins.pages.console.world import LIMITS_THEN, ROOT_PASSWORD, appoint, furnish
from tests.servers import REPOSITORY
from tests.system.cluster.harness import Cluster, cluster_of
from trimaran import connect_blocking

IMAGES = REPOSITORY / "docs" / "images"
OVERVIEW = REPOSITORY / "docs" / "figures" / "console.png"
WIDTH, HEIGHT = 1080, 420


def main() -> None:
    IMAGES.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder, cluster_of(3, "--backup-url", folder) as cluster:
        gateway = Gateway(f"http://{cluster.members[cluster.followers()[0]].address}")
        furnish(gateway)
        with running_browser(Path(folder) / "browser") as browser:
            page = browser.open(f"{gateway.url}/console", width=WIDTH, height=HEIGHT)
            show_keys(page)
            show_keys_then(page, 5)
            show_watch(page, gateway)
            show_leases(page)
            show_overview(page, gateway)
            show_top(page, gateway)
            show_alarms(page, gateway, cluster)
            show_members(page, cluster)
            appoint(gateway)
            show_login(browser.open(f"{gateway.url}/console", width=WIDTH, height=HEIGHT))
            dark = browser.open(f"{gateway.url}/console#users", width=390, height=700, dark=True)
            show_users(dark)


def save(page: Page, name: str) -> None:
    path = OVERVIEW if name == "overview" else IMAGES / f"console-{name}.png"
    path.write_bytes(page.screenshot())
    print(f"{path.relative_to(REPOSITORY)}: {path.stat().st_size // 1024} KiB")  # noqa: T201


def show_overview(page: Page, gateway: Gateway) -> None:
    """After a minute of requests at a changing rate."""
    page.resize(1280, 620)
    page.click("Overview", "nav button")
    readings = "document.querySelector('.chart .line')?.getAttribute('d').split(' ').length"
    written = 0
    while page.run(f"({readings} || 0) < 30"):
        written += 1
        for _ in range(written % 60):
            gateway.put(b"/flags/beta", b"on")
            gateway.get(b"/flags/beta")
            gateway.get(b"motd")
    page.until_text("The backup was updated")
    save(page, "overview")
    page.resize(WIDTH, HEIGHT)


def show_top(page: Page, gateway: Gateway) -> None:
    """While one client lists a prefix in a loop, and another rewrites a key."""
    page.resize(WIDTH, 720)
    with connect_blocking([gateway.url]) as lister, connect_blocking([gateway.url]) as writer:
        for _ in range(40):
            writer.lease_grant(600)
        page.click("Top", "nav button")
        while "Keys by requests" not in page.text("main"):
            lister.get_prefix("/config/")
            writer.put("/flags/beta", b"on")
        page.click("Pause")
    save(page, "top")
    page.resize(WIDTH, HEIGHT)


def show_keys(page: Page) -> None:
    page.resize(WIDTH, 860)
    page.click("Keys", "nav button")
    page.click("/config/ …", "main button")
    page.click("/config/billing/ …", "main button")
    page.click("/config/billing/limits.json", "main button")
    page.until_text("Difference from revision", ".panel")
    page.until_text(LIMITS_THEN[-1].decode().splitlines()[1].strip(), ".panel")
    save(page, "keys")
    page.resize(WIDTH, HEIGHT)


def show_keys_then(page: Page, revision: int) -> None:
    page.fill("input[name=prefix]", "/")
    page.press("Enter")
    page.until_text("/services/ …")
    page.fill("input[type=number]", str(revision))
    page.press("Tab")
    page.until_text(f"as of revision {revision}", "#seen")
    page.until("!document.querySelector('main').innerText.includes('/services/ …')")
    save(page, "keys-then")


def show_watch(page: Page, gateway: Gateway) -> None:
    page.click("Watch", "nav button")
    page.click("Watch", "form button")
    page.until_text("Watching, from revision")
    gateway.put(b"/services/web-3", b"10.0.0.9:8080")
    gateway.put(b"/config/mail/replicas", b"4")
    gateway.delete(b"/services/mail-1")
    gateway.put(b"/flags/new-checkout", b"off")
    page.until_text("new-checkout")
    save(page, "watch")


def show_leases(page: Page) -> None:
    page.click("Leases", "nav button")
    page.until_text("/election/billing/")
    save(page, "leases")


def show_alarms(page: Page, gateway: Gateway, cluster: Cluster) -> None:
    member = str(cluster.members["m2"].id)
    gateway.call("maintenance/alarm", action="ACTIVATE", memberID=member, alarm="NOSPACE")
    page.click("Alarms", "nav button")
    page.until_text("NOSPACE")
    page.until_text("NOSPACE", "#notice")
    save(page, "alarms")
    gateway.call("maintenance/alarm", action="DEACTIVATE", memberID=member, alarm="NOSPACE")


def show_members(page: Page, cluster: Cluster) -> None:
    """After the leader was killed, and another member became the leader."""
    leader = cluster.wait_leader()
    cluster.kill(leader)
    new = cluster.wait_leader()
    page.click("Members", "nav button")
    page.until_text(f"Leader is {new}", "#leader")
    page.until_text("unreachable")
    page.until_text("unreachable", "#notice")
    page.until("document.querySelector('.badge').hidden")
    save(page, "members")


def show_login(page: Page) -> None:
    page.until_text("Auth is on")
    save(page, "login")


def show_users(page: Page) -> None:
    page.fill("input[name=user]", "root")
    page.fill("input[name=password]", ROOT_PASSWORD)
    page.press("Enter")
    page.until_text("carol")
    save(page, "users-dark-phone")


if __name__ == "__main__":
    main()
