"""The client for plain threads: it runs in its own thread, and any number of threads can call it and wait.

waiting.py     how a thread waits, and what ends its wait; ../crossing.py has the primitives
pulling.py     async iterators, used from threads
holding.py     async context managers, used from threads
callbacks.py   the caller's functions, called from async code
adapters.py, acquiring.py    the adapters that all classes here are built from
client.py, calling.py, typed.py, watching.py, operating.py, undoing.py    the client, and the objects it returns
sessions.py, recipes.py, prefix_recipes.py    the recipes
opening.py     `connect_blocking`
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client.blocking")
