"""
Simulates many clean changes of leader, while clients hold long leases and renew them late.

The latest leader's deadline for a lease may never precede what its holder was promised.  Every lease must
expire in the end.  In some seeds, some members neither send nor accept deadlines, as etcd and 0.18.0 do not.
"""
