"""What keeps a member's data intact and its cluster in shape. The kernel repairs the damage that this finds.

history_age.py      which revisions are certainly old
schedule.py         what periodic work remembers between runs
auto_compaction.py  compacts by age or by count
history_policy.py   how much history a store keeps
history_stage.py    the stored stage of that policy
space_alarm.py      clears the NOSPACE alarm
space_usage.py      estimates what fills a store
space_keeper.py     drops history, and makes a full store writable again
reclaim.py          returns unused space to the file system
verdict.py          what the members' fingerprints show
corruption.py       compares the members
absence.py          names the members that cannot be reached
promotion.py        promotes learners
reach.py            hands over when the leader cannot dial a member
tiebreaker.py       hands over when a tiebreaker leads
duties.py           starts a member's duties
"""
