"""The host of services plugins (trimaran.hooks.services), an optional part of the node."""
