"""
The replicated state machine: applies committed Raft entries and builds their responses.

``request`` encodes and decodes entries. Each request passes through a ``chain`` of appliers (alarms,
authentication, quota) to ``store``, which executes it using ``txn``, ``ranges`` and ``responses``.

Every member must reach the same state. Results must not depend on a clock, randomness or per-member flags,
and all members must run the appliers in the same order.
"""
