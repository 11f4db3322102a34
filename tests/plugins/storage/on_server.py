"""A storage backend whose state is outside the data directory, in a folder that stands for a database server."""

from dataclasses import dataclass, replace
from pathlib import Path

from trimaran.hooks import hookimpl
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StoragePlugin
from trimaran.metrics.family import gauge


@dataclass
class Options:
    """With a `database`, the backend ignores the directory's ID."""

    server: str
    database: str = ""


def open_state(given):
    place = Path(given.options.server, given.options.database or given.directory_id)
    place.mkdir(parents=True, exist_ok=True)
    given.log.info("remote_opened")
    given.add_metrics(lambda: [gauge("remote_open", "Open stores.", 1)])
    return Plugins().storage("sqlite").open_state(replace(given, data_dir=place, options=None))


REMOTE = StoragePlugin("remote", "a database", None, open_state, default_log="segments", options_type=Options)


@hookimpl
def trimaran_storage():
    return REMOTE


def on_server(server, **options):
    return {"storage": REMOTE, "plugin_options": {"storage.remote": {"server": str(server), **options}}}
