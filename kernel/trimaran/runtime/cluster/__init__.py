"""How a member starts, joins, and catches up with the others.

initial_cluster.py  checks --initial-cluster
join.py             gets the list of members from a running cluster
rosters.py          finds members that joined or moved meanwhile
offers.py           a received snapshot, until it is accepted
transfer.py         one snapshot over its own link
snapshots.py        all transfers of a member
resources.py        what is opened before a member starts
damage.py           damage and unfinished repairs
repair_link.py      one member's state, over a link to a damaged one
repair.py           one attempt to replace a damaged state
repair_policy.py    repeats those, and limits how often
recovery.py         takes a running member out of service for that
exchange.py         messages and snapshots of a consensus
engine.py           a consensus or a shared log, behind one interface
new_cluster.py      --force-new-cluster
decision.py         how a member starts, as one pure function
refusals.py         the messages of a refused start
findings.py         gathers the facts for decision.py
lone_member.py      refuses a list of others for a member that was started or restored alone
start.py            the engine for a consensus, up to the first turn
"""
