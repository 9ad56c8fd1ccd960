"""
Deterministic simulation of the Raft core with an unreliable network and crashing disks.

``simulation`` draws random steps from ``actions``, weighted by a ``profile``.  After every call into a
member, ``member_checks`` and ``history`` check the invariants in ``rules``.  A failure prints its seed;
replay it with ``python -m twistedetcd.testing.raftsim --seed N``.

A run depends only on its seed: no code here may use a clock, unseeded randomness or set iteration order.  The
drivers (``syncmember``, ``asyncmember``) enforce only the ordering that Raft requires, because a stricter
order would hide real interleavings.

Import order, top first: __main__; simulation; actions; scenes, changes; cluster; syncmember, asyncmember;
member; application, member_checks; message_checks, leader_checks; world; network, disk, history; profile;
transcript; rules.
"""

__all__: list[str] = []
