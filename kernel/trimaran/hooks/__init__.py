"""The plugin interfaces. A plugin is a module with one hook function, which returns a declaration.

>>> from trimaran.hooks import hookimpl
>>> from trimaran.hooks.policy import AdmissionPlugin
>>> def admit(request):
...     return None if all(put.value for put in request.puts) else "values must not be empty"
>>> @hookimpl
... def trimaran_admission():
...     return AdmissionPlugin("nonempty", "rejects empty values", lambda context: admit)

Saved as nonempty.py, that runs with `trimaran serve --admission ./nonempty.py`. Each kind of plugin
has a module here, such as `storage`, `transport` and `auth`, whose class `...Plugin` is the
declaration. `trimaran plugin new KIND NAME` generates a package with tests.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran.hooks")
