"""What a node reports about itself.

families.py    its metrics, under their public names
debug_vars.py  its Raft status and members, as JSON
"""
