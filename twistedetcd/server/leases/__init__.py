"""
The part of leases that is not replicated: renewal, checkpointing and expiry.

``manager`` does that work on the leader, and ``forwarding`` sends it a follower's renewals. ``changes`` finds
the grants and revocations that the leader has logged but not applied. `twistedetcd.lease` holds the state.
``carried`` keeps deadlines across the stops of a member without peers, and ``overdue`` makes its clients
wait for the revocation of the leases that expired meanwhile. ``hand_over`` sends deadlines to a successor.

A fast path, with the test that compares it with the general path:

- Among three voters, a forwarded batch of lease renewals needs no round of heartbeats
  (``tests/simulation/leases/test_forwarded_renewals.py``).

Renewals that etcd forwards, the leader's own, and those of a lease with a checkpoint keep their round of
heartbeats. So do all renewals over a transport plugin that does not declare
`twistedetcd.interfaces.IRecipientChecker`.
"""
