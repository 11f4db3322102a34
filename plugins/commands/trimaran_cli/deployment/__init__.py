"""The parts of `trimaran cluster init` and `trimaran cluster run` (docs/compose.md).

plan.py          the members' names, addresses and folders
certificates.py  a certificate authority
contents.py      the text of every file
directory.py     writes the files, and finds the members in a directory
child.py         the program of one member's process
runner.py        starts, watches and stops those processes
commands.py      the two commands
"""
