"""
Leases and their attached keys; ``lessor`` is the main module.

Leases and attachments are replicated.  Only the leader tracks expiry, on its own clock.  It proposes a
revocation through Raft, and only applying that entry deletes a lease and its keys.

A lease must never expire before the TTL reported to its client has elapsed.  This package reads no clock
(the time is an argument) and uses no randomness.

Only the leader knows of renewals, so the next leader resets each lease's TTL unless it is given the
deadlines: by its own previous run (``downtime``), or by its predecessor (``server/leases/hand_over.py``).

A renewal does not wait for the leader's disk, unless the same lease is just being granted or revoked.  A
burst of renewals, or a client that does not read the responses, is slowed down by flow control.  A new leader
may have to wait for an applier plugin before it serves clients.  It adds that waiting time to each TTL that
it resets, so that none of those leases expires meanwhile.
"""
