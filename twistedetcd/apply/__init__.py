"""
The replicated state machine: applies committed Raft entries and builds their responses.

``request`` encodes and decodes entries. Each request passes through a ``chain`` of appliers (alarms,
authentication, quota) to ``store``, which executes it using ``txn``, ``ranges`` and ``responses``.

Every member must reach the same state. Results must not depend on a clock, randomness or per-member flags,
and all members must run the appliers in the same order.

Fast paths, each with the test that compares it with the general path:

- A provably canonical put is decoded without protobuf and logged unchanged (``tests/test_decoders.py``).
- A transaction branch of only plain puts, or only single-key gets, runs in one step
  (``tests/apply/test_txn_fast_paths.py``).
- A range in either key order stops reading at its limit. A keys-only range discards each value as it is read
  (``tests/apply/test_ranges.py``).
"""
