"""Runs a member's tasks (trimaran.hooks.tasks).

declarations.py  opens the plugins
stalls.py        finds tasks that block the loop
reports.py       logs their failures
runner.py        starts, restarts and cancels one task
task_set.py      all tasks of a node
"""
