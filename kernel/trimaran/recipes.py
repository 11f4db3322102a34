"""The public path of trimaran_client.recipes, with its docstring, its names, and those that read and restore snapshots."""

from trimaran.lazy import lazy as _lazy
from trimaran_client.recipes import __doc__  # noqa: F401

__getattr__, __dir__, __all__ = _lazy("trimaran", "recipes.pyi")
