"""Runs a member's frontends (trimaran.hooks.frontend). An optional part of the kernel, loaded if it serves clients."""
