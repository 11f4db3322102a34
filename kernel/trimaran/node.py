"""Configure, check and run a node, or open its data directory: for launchers, test harnesses and tools.

Applications use `trimaran.open_node`, which takes settings as keywords and returns a client.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran", "node.pyi")
