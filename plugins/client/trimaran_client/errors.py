"""All errors that a client raises: `from trimaran import errors`, then `except errors.NoSpace`.

The names are listed in `errors.pyi`; the classes are defined in trimaran.api.errors and in the client's modules. Each
has `code`, `text` and `retry_safe`. ApiError is the base class of all.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client", "errors.pyi")
