"""The `trimaran cluster` commands that create, run and maintain a cluster's directory (docs/compose.md).

plan.py          the members' names, addresses and folders, and their plugins
certificates.py  a certificate authority
contents.py      the text of every file
directory.py     writes a new directory, and finds the members in one
existing.py      reads an existing directory
product.py       reads the file whose settings every new member gets
first_policy.py  the policy of a new cluster
composing.py     selects the plugins of a new cluster, and tries them
changes.py       announces the steps of a command, and takes them
issued.py        finds certificates, and records those that were issued
credentials.py   renews and revokes them
inheriting.py    the settings that a new member takes from another
differences.py   how a directory differs from its running cluster
live.py          reads and changes the members of the running cluster
comparison.py    makes that comparison, for the commands and `doctor`
child.py         the program of one member's process
waiting.py       why a member is not ready, from its log
remedies.py      the commands that are printed for a damaged member
runner.py        starts, watches and stops those processes
seeding.py       gives a new cluster the data of a store or snapshot
commands.py      `init` and `run`
users.py         `add-user`, `remove-user` and `renew`
members.py       `add-member`, `remove-member` and `replace-member`
delivery.py      takes a restore to other machines
restoring.py     `restore`
"""
