"""Looks up the private names of trio and anyio, for which the simulator has no public alternative."""

from importlib import import_module
from importlib.metadata import version
from operator import attrgetter
from typing import Any


def internals(path: str, *attributes: str) -> Any:
    """The module at this dotted path. Raises ImportError if it is missing, or lacks one of the attributes."""
    try:
        module = import_module(path)
        attrgetter(*attributes)(module)
    except (ImportError, AttributeError) as error:
        library = path.partition(".")[0]
        raise ImportError(
            f"the simulator does not support {library} {version(library)}: upgrade trimaran, or use an older {library}"
        ) from error
    return module
