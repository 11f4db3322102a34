"""The commands of docs/quickstart.md, and ways to observe its service."""

import re
from contextlib import suppress

import httpx

from tests.plugins.client.host.shared.hosts import until
from tests.servers import REPOSITORY

EXAMPLES, PAGE = REPOSITORY / "docs/examples", (REPOSITORY / "docs/quickstart.md").read_text()
SERVE, USE, RESTORE, GROW = (each.strip() for each in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
SERVERS = {
    "shop": f"{SERVE} --port ",
    "django_shop": re.search("`(gunicorn .*?)`", PAGE)[1] + " --bind 127.0.0.1:",
}


def ready(http):
    def responds():
        with suppress(httpx.TransportError):
            return http.get("/")

    until(responds)
    return http


def every_version(store):
    """An order's job is deleted once it is shipped."""
    last = store.put("end", b"").revision
    with store.watch_prefix("", start_revision=1) as watch:
        for event in watch:
            yield event.kv
            if event.kv.mod_revision == last:
                return
