"""
Moves leadership sooner than raft would by itself: from a leader that stops, has exited, or should not lead.

``stalls``, ``slow_disk`` and ``avoidance`` each watch for one reason to transfer it. ``survey`` asks the
voters for their state, ``successor`` chooses among them, and ``transfer`` makes the change. Without a leader,
``fast_failover`` and ``tick_advance`` shorten the wait for an election.
"""
