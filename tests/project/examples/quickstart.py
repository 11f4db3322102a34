"""The commands of docs/quickstart.md and docs/growing.md, and ways to observe its service."""

import json
import re
import subprocess
import sys
from contextlib import contextmanager, suppress

import httpx

from tests.apps.host.shared.hosts import until
from tests.servers import REPOSITORY, child_environment, free_port

EXAMPLES = REPOSITORY / "docs/examples"
PAGE = (REPOSITORY / "docs/quickstart.md").read_text() + (REPOSITORY / "docs/growing.md").read_text()
SERVE, USE, RESTORE, TO_POSTGRESQL, ON_POSTGRESQL, TO_CLUSTER, RUN_CLUSTER, ON_CLUSTER, MOVE_BACK = (
    each.strip() for each in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
)
[MEMBER_FILE] = re.findall(r"```toml\n(.*?)```", (REPOSITORY / "docs/postgresql.md").read_text(), re.DOTALL)
#: For members inside the workers, which the page only links to.
GROW = "trimaran cluster init prod --from ./data"
DJANGO_TEST = re.search("`(python -m django .*?)`", PAGE)[1]
SERVERS = {
    "shop": f"{SERVE} --port ",
    "django_quickstart": re.search("`(gunicorn .*?)`", PAGE)[1] + " --bind 127.0.0.1:",
}


@contextmanager
def serving(folder, *flags, server=None, prefix=(), **variables):
    port = free_port()
    command = [*prefix, sys.executable, "-m", *f"{server or SERVERS[folder.name]}{port}".split(), *flags]
    given = child_environment() | {"HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)} | variables
    with (
        (folder / "output").open("a") as output,
        subprocess.Popen(command, cwd=folder, env=given, stdout=output) as process,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as http,
    ):
        try:
            yield http
        finally:
            process.terminate()


def ready(http):
    def responds():
        with suppress(httpx.TransportError):
            return http.get("/")

    until(responds)
    return http


class EventSource:
    """Reads /events as a browser does (HTML standard, "Interpreting an event stream").

    Attributes:
        items: the data of each event, or its type if it has one.
    """

    def __init__(self):
        self.last_id, self.items = "1", []

    def read(self, url):
        """Read one stream to its end. Raises httpx.TransportError if it is cut off, or silent for a minute."""
        headers, fields = {"Last-Event-ID": self.last_id}, {}
        with httpx.stream("GET", url.join("/events"), headers=headers, timeout=60, trust_env=False) as response:
            for line in response.raise_for_status().iter_lines():
                if line:
                    name, _, value = line.partition(":")
                    fields[name] = value.removeprefix(" ")
                else:
                    self._dispatch(fields)
                    fields = {}

    def _dispatch(self, fields):
        self.last_id = fields.get("id", self.last_id)
        if "data" in fields:
            self.items.append(fields.get("event") or json.loads(fields["data"]))


def every_version(store):
    """An order's job is deleted once it is shipped."""
    last = store.put("end", b"").revision
    with store.watch_prefix("", start_revision=1) as watch:
        for event in watch:
            yield event.kv
            if event.kv.mod_revision == last:
                return
