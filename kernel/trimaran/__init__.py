"""trimaran: an etcd v3-compatible coordination store, to run as a server or embed in your own program.

`import trimaran` alone loads neither trio nor protobuf: the names in `__init__.pyi` are imported on first use.
"""

from typing import Any as _Any

from trimaran.lazy import lazy as _lazy
from trimaran.moved import install as _install

_install()
_get, _dir, _names = _lazy("trimaran")
__all__ = [*_names, "__version__"]


def __getattr__(name: str) -> _Any:
    if name != "__version__":
        return _get(name)
    from importlib.metadata import version  # reading the metadata takes milliseconds, which `--help` does not need

    globals()[name] = found = version("trimaran")
    return found


def __dir__() -> list[str]:
    return __all__
