"""Runs a member's frontends (trimaran.hooks.frontend). A part of the node, loaded if it serves clients."""
