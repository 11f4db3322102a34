"""The commands of docs/quickstart.md, and ways to observe its service."""

import re
import subprocess
import sys
from contextlib import contextmanager, suppress

import httpx

from tests.plugins.client.host.shared.hosts import until
from tests.servers import REPOSITORY, child_environment, free_port

EXAMPLES, PAGE = REPOSITORY / "docs/examples", (REPOSITORY / "docs/quickstart.md").read_text()
SERVE, USE, RESTORE, GROW = (each.strip() for each in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
DJANGO_TEST = re.search("`(python -m django .*?)`", PAGE)[1]
SERVERS = {
    "shop": f"{SERVE} --port ",
    "django_shop": re.search("`(gunicorn .*?)`", PAGE)[1] + " --bind 127.0.0.1:",
}


@contextmanager
def serving(folder, *flags, server=None, **variables):
    port = free_port()
    command = [sys.executable, "-m", *f"{server or SERVERS[folder.name]}{port}".split(), *flags]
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


def every_version(store):
    """An order's job is deleted once it is shipped."""
    last = store.put("end", b"").revision
    with store.watch_prefix("", start_revision=1) as watch:
        for event in watch:
            yield event.kv
            if event.kv.mod_revision == last:
                return
