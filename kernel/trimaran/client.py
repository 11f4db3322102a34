"""The client API (docs/client.md). At run time this name is an alias of the module trimaran_client."""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_client import *  # noqa: F403
else:
    sys.modules[__name__] = import_module("trimaran_client")
