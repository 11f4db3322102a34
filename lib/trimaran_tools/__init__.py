"""Offline tools: read and restore snapshots, and replay log entries. No member may be running on the data.

Built-in plugins import the names of this package, but not its modules, which know the kernel's stored formats.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_tools")
