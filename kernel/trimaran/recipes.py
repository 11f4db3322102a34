"""The public path of trimaran_client.recipes, with its names and its docstring."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_client.recipes import *  # noqa: F403
else:
    # Not an alias in sys.modules: a module imported through an alias is loaded twice, with two copies of each class.
    from trimaran_client.recipes import __all__, __dir__, __doc__, __getattr__  # noqa: F401
