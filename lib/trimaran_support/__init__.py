"""I/O helpers for plugins: sockets, message framing, TLS files, text files."""
