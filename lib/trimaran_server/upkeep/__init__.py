"""What keeps a member's data intact and its cluster in shape. No member starts without these parts of the node.

Damage: `corruption` and `verdict` find it, `recovery` takes the member out of service, and `repair_policy`, `repair` and
`repair_link` replace its state. Space: `auto_compaction`, `space_alarm`, `reclaim`, and
`space_keeper`, with `history_policy`, `history_stage` and `space_usage`.
Members: `absence`, `promotion`, `reach`.
"""
