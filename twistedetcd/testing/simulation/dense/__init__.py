"""
Seeds in which the jobs that are normally hours apart run all the time, on slow stores near their quota.

``scenario`` adds these to an ordinary seed: requests for maintenance (``maintenance``), an application that
calls again from each reply (``application``), and faults that begin with a job (``interruptions``).
``overlaps`` counts which jobs have met, and ``rehearsals`` checks that each member could restart at any time.
A client also adds and deletes a user and a role. The WAL has small segments, and is purged every 0.3 s.

Every job must end, each rehearsed restart must succeed, and all members must start again.
"""
