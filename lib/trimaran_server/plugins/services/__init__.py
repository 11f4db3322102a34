"""The host of services plugins (trimaran.hooks.services), a part of the node."""
