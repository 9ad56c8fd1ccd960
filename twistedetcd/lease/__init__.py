"""
Leases and their attached keys; ``lessor`` is the main module.

Leases and attachments are replicated.  Only the leader tracks expiry, on its own clock.  It proposes a
revocation through Raft, and only applying that entry deletes a lease and its keys.

A lease must never expire before the TTL reported to its client has elapsed.  This package reads no clock
(the time is an argument) and uses no randomness.
"""
