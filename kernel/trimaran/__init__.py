"""trimaran: an etcd v3-compatible coordination store, to run as a server or embed in your own program.

`import trimaran` alone loads neither trio nor protobuf: the names in `__init__.pyi` are imported on first use.
"""

from importlib.metadata import version as _version

from trimaran.lazy import lazy as _lazy
from trimaran.moved import install as _install

__version__ = _version("trimaran")

_install()
__getattr__, _dir, _names = _lazy("trimaran")
__all__ = [*_names, "__version__"]


def __dir__() -> list[str]:
    return __all__
