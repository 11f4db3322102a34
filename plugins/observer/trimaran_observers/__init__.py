"""The host of observer plugins, an optional part of the node."""
