"""The plugins that the manual prints, and a node that runs plugins in this process."""

import re

import trimaran
from tests.build import REPOSITORY


def documented(kind):
    """The declaration in docs/plugins/KIND.md."""
    text = (REPOSITORY / "docs" / "plugins" / f"{kind}.md").read_text()
    module = {"__name__": "documented"}
    exec(re.search(r"```python\n(.*?)```", text, re.DOTALL)[1], module)
    return module[f"trimaran_{kind}"]()


def node_with(folder, **settings):
    return trimaran.open_node_blocking(
        data_dir=folder / "data", storage="memory", listen_client_urls="http://127.0.0.1:0", **settings
    )
