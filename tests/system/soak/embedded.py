"""An application that embeds a member without a client URL. Its arguments end with those of `trimaran serve`."""

import signal
import sys

import trimaran
from trimaran_settings.logs import make_logger

if __name__ == "__main__":
    words = sys.argv[sys.argv.index("serve") + 1 :]
    settings = {}
    for flag, following in zip(words, [*words[1:], "--"], strict=True):
        name, value = flag.removeprefix("--").replace("-", "_"), following.startswith("--") or following
        if name.endswith("_option"):
            settings.setdefault(name, []).append(value)
        elif flag.startswith("--") and name not in ("listen_client_urls", "cert_file", "key_file"):
            settings[name] = value
    with trimaran.open_node_blocking(log=make_logger("info"), **settings):
        signal.pause()
