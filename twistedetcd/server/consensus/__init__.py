"""
The raft driver: admission of requests, proposals, linearizable reads and the Ready loop.

Batching and ordering save work and latency:

- The requests of one reactor turn share each step, but a sequential client's request runs at once.
- A single member commits in one step (``raft/single_member.py``), and reads without consulting Raft.
- A leader sends an append before its own fsync. Earlier entries are applied, and reads and lease renewals are
  confirmed, while a thread fsyncs the WAL.
- After committing one entry, the leader responds to the client first, and then notifies the followers. After
  committing many, it notifies followers first, so that all members apply in parallel. Followers do not
  acknowledge these notices.
- Records, appends and events are encoded once for all recipients.
"""
