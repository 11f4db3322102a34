"""For commands that create a new cluster: into a data directory, or into a shared log such as PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from trimaran.hooks.loader import Plugins, make_options
from trimaran.node import ConfigError, NodeConfig
from trimaran_settings.plugin_options import with_order_options
from trimaran_support.temporary import temporary_folder
from trimaran_tools.fill_log import fill_log, open_new_log, reserve_for_restore


@contextmanager
def target_directory(flags: Mapping[str, Any], *, reserves: bool = False) -> Iterator[Path | None]:
    """The directory to fill. With a shared log it is temporary, and its state is moved to the log at the end.

    `reserves`: after a failure, no member starts on that log.
    None: the user has given --data-dir, or wants its default. Raises ConfigError, SharedLogError, AwayError, PluginError.
    """
    plugins = Plugins()
    if plugins.order(flags["order"]).open_shared_log is None:
        if flags["order_option"]:  # they may be a database's, without its --order
            make_options(plugins.order(flags["order"]), dict(flags["order_option"]))
        yield None
        return
    if flags["data_dir"]:
        raise ConfigError(f"--order {flags['order']} does not use a data directory: remove --data-dir")
    options = with_order_options(flags["plugin_options"] or {}, flags["order"], flags["order_option"])
    with temporary_folder() as folder:
        made = folder / "data"
        config = NodeConfig(
            data_dir=made,
            storage=flags["storage"],
            log_storage=flags["log_storage"],
            wrappers=flags["wrappers"],
            listen_client_urls=(),
            order=flags["order"],
            plugin_options=options,
        )
        log = open_new_log(config, plugins)
        try:
            if reserves:
                reserve_for_restore(log)
            yield made
            fill_log(log, config, plugins)
        finally:
            log.close()
