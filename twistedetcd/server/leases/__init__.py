"""
The part of leases that is not replicated: renewal, checkpointing and expiry.

``manager`` does that work on the leader, and ``forwarding`` sends it a follower's renewals. ``changes`` finds
the grants and revocations that the leader has logged but not applied. `twistedetcd.lease` holds the state.
"""
