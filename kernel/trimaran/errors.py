"""The errors that a client raises. At run time this name is an alias of the module trimaran_client.errors."""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_client.errors import *  # noqa: F403
else:
    sys.modules[__name__] = import_module("trimaran_client.errors")
