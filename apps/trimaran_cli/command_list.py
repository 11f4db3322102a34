"""The built-in commands."""

from __future__ import annotations

from typing import Final

from trimaran.hooks.commands import Command

#: By the task that `trimaran --help` lists them under. Each summary is the first sentence of the command's help.
GROUPS: Final = {
    "Run a server": (
        Command("serve", "Run one member until SIGTERM or Ctrl-C.", "trimaran_cli.serve:serve"),
        Command("cluster", "Create, run and maintain a secure cluster, or try a demo.", "trimaran_cli.cluster:cluster"),
        Command("config", "Show the settings of a member.", "trimaran_cli.config:config"),
    ),
    "Read and write keys": (
        Command("get", "Get KEY, or the keys in [KEY, RANGE_END).", "trimaran_cli.ctl.get:get"),
        Command("ls", "List one level of the keys that begin with PREFIX.", "trimaran_cli.ctl.ls:ls"),
        Command("put", "Put VALUE under KEY.", "trimaran_cli.ctl.put:put"),
        Command("del", "Delete KEY, or the keys in [KEY, RANGE_END).", "trimaran_cli.ctl.delete:delete"),
        Command("txn", "Run a transaction, read from standard input.", "trimaran_cli.ctl.txn:txn"),
        Command("watch", "Watch KEY, or the keys in [KEY, RANGE_END), until Ctrl-C.", "trimaran_cli.ctl.watch:watch"),
        Command("history", "Show when and how KEY changed, oldest first.", "trimaran_cli.ctl.history:history"),
        Command("revert", "Undo the changes of KEY since a time or revision.", "trimaran_cli.ctl.revert:revert"),
    ),
    "Coordinate clients": (
        Command("lease", "Manage leases.", "trimaran_cli.ctl.lease:lease"),
        Command(
            "lock",
            "Acquire the lock NAME and hold it until Ctrl-C, or while PROGRAM runs.",
            "trimaran_cli.ctl.lock:lock",
        ),
        Command(
            "elect",
            "Campaign with PROPOSAL, lead until Ctrl-C, then resign; or print the leaders.",
            "trimaran_cli.ctl.elect:elect",
        ),
        Command(
            "dead-letter",
            "List, requeue and discard the dead letters of a work queue.",
            "trimaran_cli.ctl.dead_letter:dead_letter",
        ),
    ),
    "Diagnose problems": (
        Command(
            "doctor",
            "Check the cluster and list its problems, worst first, each with the evidence and the next step.",
            "trimaran_cli.ctl.doctor:doctor",
        ),
        Command(
            "console", "Serve the web console for the store in DATA_DIR, until Ctrl-C.", "trimaran_cli.console:console"
        ),
        Command("top", "Show which clients, keys and plugins keep the cluster busy.", "trimaran_cli.ctl.top:top"),
        Command(
            "list",
            "List connections, watches, leases, locks, periodic jobs or queues.",
            "trimaran_cli.ctl.listing:list_",
        ),
        Command("usage", "Show which key prefixes fill the store, largest first.", "trimaran_cli.ctl.usage:usage"),
        Command("endpoint", "Show the status, health or hash of endpoints.", "trimaran_cli.ctl.endpoint:endpoint"),
        Command("alarm", "List and disarm alarms.", "trimaran_cli.ctl.alarm:alarm"),
        Command(
            "check",
            "Verify all data in DATA_DIR, whose member must not be running: `trimaran check DATA_DIR`.",
            "trimaran_cli.check:check",
        ),
    ),
    "Maintain a cluster": (
        Command("member", "Manage the members of the cluster.", "trimaran_cli.ctl.member:member"),
        Command(
            "move-leader",
            "Transfer leadership to the member with this name or ID.",
            "trimaran_cli.ctl.move_leader:move_leader",
        ),
        Command("compaction", "Compact the history up to REVISION.", "trimaran_cli.ctl.compaction:compaction"),
        Command("defrag", "Defragment the storage of the member at each endpoint.", "trimaran_cli.ctl.defrag:defrag"),
        Command(
            "downgrade",
            "Manage the downgrade of a cluster to an older version.",
            "trimaran_cli.ctl.downgrade:downgrade",
        ),
    ),
    "Back up and move data": (
        Command("snapshot", "Save, inspect and restore trimaran or etcd snapshots.", "trimaran_cli.snapshot:snapshot"),
        Command(
            "backup",
            "Show what a continuous backup can restore, or give it to a restored store.",
            "trimaran_cli.backup:backup",
        ),
        Command(
            "salvage",
            "Rescue the data of a damaged member from SOURCE into the new directory TARGET.",
            "trimaran_cli.salvage.command:salvage",
        ),
        Command("export", "Write the keys that begin with PREFIX to a JSON file.", "trimaran_cli.ctl.export:export"),
        Command("import", "Put the keys of an exported FILE, after a preview.", "trimaran_cli.ctl.importing:import_"),
        Command("migrate", "Move a running etcd cluster into a new data directory.", "trimaran_cli.migrate:migrate"),
        Command(
            "make-mirror",
            "Copy keys, then all their changes, to the cluster at DESTINATION until Ctrl-C.",
            "trimaran_cli.ctl.make_mirror:make_mirror",
        ),
    ),
    "Secure a cluster": (
        Command("auth", "Enable or disable authentication, or check a permission.", "trimaran_cli.ctl.auth:auth"),
        Command("user", "Manage users.", "trimaran_cli.ctl.user:user"),
        Command("role", "Manage roles.", "trimaran_cli.ctl.role:role"),
        Command(
            "keygen",
            "Create a member's secret key in FILE (mode 0600), and print its public key.",
            "trimaran_cli.key:keygen",
        ),
        Command("key", "Show the keys that members use to identify each other.", "trimaran_cli.key:key"),
        Command("encryption", "Manage the keys for encryption at rest.", "trimaran_cli.encryption:encryption"),
        Command(
            "forget",
            "Remove protections from the record of the embedded or shared store in DATA_DIR.",
            "trimaran_cli.forget:forget",
        ),
    ),
    "Extend and test": (
        Command("plugins", "List the installed plugins.", "trimaran_cli.plugins:plugins"),
        Command("plugin", "Create a plugin.", "trimaran_cli.plugin:plugin"),
        Command(
            "sim",
            "Run clusters of real nodes with simulated faults, and check every invariant.",
            "trimaran_cli.sim:sim",
        ),
        Command("completion", "Print the completion script for SHELL.", "trimaran_cli.ctl.completion:completion"),
    ),
}
#: These commands do not just talk to a server, so Windows lacks them.
POSIX_ONLY: Final = frozenset({
    "backup", "cluster", "config", "console", "encryption", "forget", "key", "keygen", "migrate", "plugin", "plugins",
    "salvage", "serve", "sim",
})  # fmt: skip
