"""
The Raft consensus algorithm: leader election, log replication and commitment.

A pure state machine modelled on etcd's raft.  Ticks, messages and proposals go in; one `Ready` at a time
comes out and says what to persist, send and apply.  ``node`` is the interface, and ``roles`` maps each role
and message type to its handler.  A mistake in ``quorum``, ``log`` or ``election`` loses acknowledged writes.

The package does no I/O, reads no clock, takes randomness only from ``Config.randrange``, and never depends
on the iteration order of a set.

Modules import downwards: node; admission; roles; acknowledged; follower, candidate, leader; membership,
election; replication; reads; state; log, unstable; storage; confchange, readonly; tracker; progress; quorum;
describe; types.

Invariants:

- Term, vote and entries are durable before any response that depends on them is sent.
- applied <= applying <= committed <= last index. The commit index never decreases, and committed entries are
  never replaced.
- A leader counts replicas only for entries of its own term; earlier entries commit with them.
- A leader never overwrites its log. For each member, 0 <= ``match`` < ``next``.
- A term has at most one leader, a member votes once per term, and each response counts once.
- A heartbeat's commit index never exceeds what the follower is known to hold.
- Consecutive configurations differ by one voter, or one is joint and contains the other.
- The commit index is saved at the latest with the next membership change, so that a restarted member with
  such a change in its log knows that the previous one has committed. The built-in WAL saves it with each
  append.
- Identical calls produce identical Readys.

A bug or lost disk write raises ``InvariantError``, which stops the member. Invalid peer or client input
raises ``RaftError`` and changes nothing.

The server persists one ``Ready`` at a time, and confirms reads with a quorum. Only the test vectors and the
Raft simulation use asynchronous storage writes and lease-based reads.

Differences from etcd-io/raft 3.6:

- A single voter also defers reads until it commits an entry in its term, because its stored commit index may
  lag behind what it acknowledged before a crash.
- Heartbeats confirm reads by sequence number instead of context, so a late response cannot confirm a later
  read with the same context. Followers echo either form, so the two interoperate. At most 65,536 reads wait
  on a leader.
- A candidate becomes leader only after its own vote is durable. With asynchronous writes it could otherwise
  crash and win the same term twice.
- With ``skip_commit_responses``, which the server sets, a follower does not acknowledge an empty append that
  raises its commit index. It always acknowledges the first append after a heartbeat or a change of leader, so
  any leader's probe completes, and a lost acknowledgement is repeated.
- A follower's ReadIndex request counts as its confirmation, and the response can raise its commit index.
  ``reads.py`` and ``follower.py`` have the proofs.
- Reads that wait for a leader's first commit are dropped when it steps down; the library keeps them until it
  leads again. They are released by any commit, including one that a membership change causes; the library
  releases them only on an append response.
- While a ``Ready`` is being persisted, the server still sends heartbeats, ReadIndex requests and the
  responses to both, provided that the term is durable. With synchronous writes, the library holds all
  messages for the next ``Ready``.
- With ``campaign_delay_ticks``, a member waits longer before it campaigns. Transfers to it do not wait.
- A leadership transfer request can be forwarded twice. The library panics, because the first forwarding has
  set the request's term.
- With ``empty_repeated_probes``, which the server sets, the probe that is repeated after a heartbeat response
  has no entries. Reads cause such responses, so the copies would fill a distant member's link.
- A leader ignores an acknowledgement beyond its own log, which a follower sends after the disks of a majority
  were rolled back. The library counts it towards a quorum. This protects writes only until the new log is as
  long as the lost one.
- A removed leader confirms reads with the sole remaining voter instead of acting as a single voter.
- An oversized or malformed proposal does not block the next membership change.
- Invalid messages are rejected where the library would panic.

Fast paths, each with the test that compares it with the general path:

- A leader appends forwarded proposals in one call, unless they include a membership change
  (``tests/raft/test_admission.py``).
- In `twistedetcd.wire`, the term and index of an entry in a message are predicted from the previous entry,
  and compared instead of parsed (``tests/test_wire.py``).
"""
