"""Lets any number of processes open one store by its directory.

One process, the *host*, runs the node: a background process, or `trimaran serve`. All others are clients on a Unix socket.
docs/decisions.md#a-shared-store has the reasons for the design.

releases.py        which releases may run beside this one
terms.py           a process's release and settings, and how they compare with the host's
decision.py        the states of a store, and what each process does in them
foreign_folder.py  takes over the run directory of another user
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

Walk-through: opening a store.

A program calls `open_store_blocking("data")`. One process, the *host*, runs the node, and every program is its client
on a Unix socket. They coordinate through locked files in the *run directory*, `data/trimaran.run`. A process's version
of trimaran and its settings are its *terms*. A *successor* is a new host that replaces a running one in order to change
the terms.

1. Plan. `open_store_blocking` (`blocking.py`) calls `open_store` (`store.py`), which passes a URL or a profile on to
   the remote client. For a directory, `make_plan` (`plan.py`) checks the location, and fixes the settings and the
   environment for every host that this program may start. On a program's first call without settings, `head_start`
   (`head_start.py`) launches the host early, while the client is still being imported.
2. Decide. `Attachment.join` (`attachment.py`) repeats `Participant.turn` (`participant.py`) until a host serves the
   store. In each turn, `RunDirectory.observe` (`run_directory.py`) reads the facts, and the pure function `decide`
   (`decision.py`) chooses the next step. Its rules for a program are in `_program`.
3. Join. `Participant._join` (`participant.py`) records the program's terms if it is the first client.
   `RunDirectory.add_client` (`run_directory.py`) creates a file that the client keeps locked while it has the store
   open, and in which `ClientFile.add` later lists its leases.
4. Launch. If there is no host, `Participant._act` (`participant.py`) takes `host.lock`. Each program decides and acts
   while it holds another file lock, so only one of several gets this far, and the others then find a host that is
   starting. `Attachment._find_host` (`attachment.py`) then calls `launch` (`launch.py`), whose `_spawn` starts a new
   interpreter that inherits the lock.
5. Serve. In the new process, `main` (`trimaran_host/background.py`) runs `_Host._serve`. That opens the node with
   `run_node` (`trimaran_host/starting/program.py`) and `start_node` (`trimaran_host/starting/sequence.py`), listens on
   the socket with `sharing` (`trimaran_host/sharing.py`), and reports that it is ready.
6. Connect. `_SharedStore.__aenter__` (`store.py`) connects the ordinary remote client to the socket. From then on,
   `ReadCache.look_up` (`read_cache.py`) answers a repeated read from memory for as long as the key is unchanged.
7. Close. `leave` (`launch.py`) closes the client's file. In the host, `_Host.watch` (`trimaran_host/background.py`)
   notices that no client is left, and stops the process. The last client waits for that in `_wait_for_exit`, so the
   directory is free when its close returns.

- If the host cannot start: `main` (`trimaran_host/background.py`) sends the error with `_report`, and `launch`
  (`launch.py`) raises it in the program.
- If no host is ready within `open_timeout_s`: `Attachment._wait_until_served` (`attachment.py`) raises `TimeoutError`.
- If the host dies while the store is open: each client reconnects, and first calls `Attachment.before_dial`
  (`attachment.py`). That repeats steps 2 and 4 in `Attachment._find_host`, so one of them launches a new host.
- If hosts keep dying: `Restarts.due_at` (`restarts.py`) sets a growing pause before the next launch.
- If a client dies while it holds a lock: `RunDirectory.dead_clients` (`run_directory.py`) finds its file unlocked, and
  the host's `_sweep` (`trimaran_host/sharing.py`) revokes the leases that the file lists.
- If a program asks for other storage, encryption or access control than the host has: `conflict` (`differences.py`)
  returns the `StoreConflictError` (`terms.py`) that opening raises.
- If a program has a protection that the host lacks, but may not replace it: `unprotected` (`differences.py`) returns
  that error too.
- If a program has other settings, or another version of trimaran: `Terms.standing` (`terms.py`) classifies the
  difference, and `log_standing` (`differences.py`) warns that the change is pending.
- If the last program with the old terms has left: `_is_due` (`decision.py`) finds that the pending change is due, and
  `Attachment.apply_pending` (`attachment.py`) launches a successor.
- If a successor takes over: `succeed` (`trimaran_host/succession.py`) checks its settings first.
  `Participant._take_over` (`participant.py`) then replaces `host.lock`, which makes the old host stop.
- If the host's uploads fail when a program closes the store: `Attachment.rescue_backup` (`attachment.py`) first waits
  for a successor with the program's variables.
- If the data directory is deleted or moved while the store is open: `Attachment._check_store` (`attachment.py`) returns
  an error, so that no empty store is created in its place.
- If the file system has no reliable locks: `RunDirectory.create` (`run_directory.py`) refuses it by its mount options,
  or `RunDirectory.try_lock` by its behavior.
"""
