"""Recipes, built from keys, leases, watches and transactions. They work with every client.

docs/recipes.md describes them. Programs import them as `trimaran.recipes`. The names are listed in `__init__.pyi`;
those for threads are defined in trimaran_client.blocking. Each is imported on first use, because restoring a snapshot
imports the kernel and a queue does not. Locks, sessions, elections and namespaces are methods of the client; their
classes are here for annotations and `except`.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client.recipes")
