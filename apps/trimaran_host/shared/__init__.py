"""Lets any number of processes open one store by its directory.

One process, the *host*, runs the node: a background process, or `trimaran serve`. All others are clients on a Unix socket.
docs/design.md#opening-a-shared-store follows a call through these modules, and docs/decisions.md#a-shared-store has the
reasons for the design.

releases.py        which releases may run beside this one
terms.py           a process's release and settings, and how they compare with the host's
decision.py        the states of a store, and what each process does in them
run_directory.py   the files through which the host and its clients find each other
participant.py     the loop that carries out the decisions
notices.py         passes a host's warnings to its clients' logs
settings.py        the settings, in a form that can be compared and sent
profile_script.py  parses a client profile's shell script
profile.py         reads a client profile, which is a location too
profile_client.py  its client, which follows changes of the endpoints
other_folders.py   refuses folders that are mistaken for a store's directory
plan.py            from the arguments of `open_store` to what a host needs
differences.py     warns about pending settings, and refuses unsafe ones
restore_check.py   refuses an outdated store whose host lacks `backup_restore`
launch.py          starts a host's process
restarts.py        the pauses between hosts that keep dying
head_start.py      starts a host while the client is still being imported
attachment.py      a program's part: its errors, pauses and launches
guest.py           a command's part, which also works if the store is closed
counters.py        the shared memory that validates cached reads
read_cache.py      answers a repeated get without a call
store.py           `open_store`
blocking.py        `open_store_blocking`
"""
