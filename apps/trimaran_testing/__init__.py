"""The testing kit for other projects: contract suites for plugins, and pytest fixtures.

Nothing here registers itself with pytest. The names are listed in `__init__.pyi` and imported on first use, so
`from trimaran_testing import StorageContract` imports neither trio nor the other suites.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_testing")
