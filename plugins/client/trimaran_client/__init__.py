"""The client API, for a node in this process and for endpoints across the network. docs/client.md describes it.

Programs import it as `trimaran.client`. The names are listed in `__init__.pyi` and imported on first use, because
running a node in this process imports the whole kernel.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client")
