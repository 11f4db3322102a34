"""A store that any number of processes open by its directory. docs/design.md, "A shared store", has the reasons.

One process, the *host*, runs the node: a background process (trimaran_host), or `trimaran serve`. All others are ordinary
clients on a Unix socket. Each module imports only those above it:

run_directory.py  the files through which the host and its clients find each other
terms.py          the release and settings that are in force, or pending
notices.py        passes a host's warnings to its clients' logs
settings.py       the settings, in a form that can be compared and sent
plan.py           from the arguments of `open_store` to what a host needs
launch.py         starts a host
restarts.py       the pauses between hosts that keep dying
joining.py        a client's entry in the run directory
head_start.py     starts a host while the client is still being imported
attachment.py     the states of one client: waiting for a host, replacing it, leaving
guest.py          a command's connection, which also works if the store is closed
counters.py       the shared memory that validates cached reads
read_cache.py     answers a repeated get without a call
opening.py        `open_store`
blocking.py       `open_store_blocking`
"""
