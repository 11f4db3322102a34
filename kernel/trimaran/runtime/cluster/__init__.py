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

Walk-through: a member joins.

1. Add. Any member receives `MemberAdd`, and forwards it to the leader as a peer RPC
   (`trimaran_server/services/cluster.py`). The leader checks that the quorum is safe, and proposes a configuration
   change.
2. Apply. Each member applies it to Raft's configuration and to the member list together (`Member._apply_config` in
   `member/member.py`). The turn notices the new list, and `Peers` (`runtime/links/peers.py`) starts to dial the new
   member through the transport plugin.
3. Start. The new process has no data. It asks the members in `--initial-cluster` for their member lists, and finds its
   own ID in the newest by its peer URLs (`start.py`, `join.py`). It writes that ID to its data directory, and accepts
   links.
4. Transfer. Without a configuration, it refuses entries, so the leader sends a snapshot over a separate link
   (`snapshots.py`, `transfer.py`). `Persistence` (`runtime/storage/persistence.py`) installs it
   (`runtime/storage/install.py`), and entries follow as usual.
5. Publish. The member proposes its name and client URLs (`member/duties/publication.py`). When it has applied that
   entry, it is up to date, and its frontend starts to serve. A learner is promoted later, manually or by its policy
   (`trimaran_server/upkeep/promotion.py`).
"""
