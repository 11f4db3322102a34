"""The client API, for embedded nodes and remote endpoints. docs/client.md describes it.

Programs import it as `trimaran.client`. The names are listed in `__init__.pyi` and imported on first use, because
an embedded node imports the whole kernel.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client")
