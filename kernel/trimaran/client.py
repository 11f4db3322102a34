"""The public path of trimaran_client, with its docstring, its names, and those that open a node or a store."""

from trimaran.lazy import lazy as _lazy
from trimaran_client import __doc__  # noqa: F401

__getattr__, __dir__, __all__ = _lazy("trimaran", "client.pyi")
