"""Offline tools: check a data directory, read and restore snapshots, fill a shared log. No member may be running."""
