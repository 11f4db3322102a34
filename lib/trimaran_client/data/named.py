"""Gives a store, a lock, a queue and the like a `repr` with its name, such as `<Lock 'locks/report'>`.

A `repr` is called by debuggers and loggers, in any thread and state. So it sends no request, and shows no value or credential.
"""

from __future__ import annotations


class Named:
    """A base for the objects that programs hold."""

    __slots__ = ()

    def _shown_name(self) -> str | bytes | None:
        """None if it has no name, or none yet."""
        return None

    def __repr__(self) -> str:
        try:
            name = self._shown_name()
        except AttributeError:  # its constructor has failed, and a traceback shows it
            name = None
        text = name.decode(errors="backslashreplace") if isinstance(name, bytes) else name
        return f"<{type(self).__name__}>" if text is None else f"<{type(self).__name__} {text!r}>"


def shown_name(named: Named) -> str | bytes | None:
    return named._shown_name()
