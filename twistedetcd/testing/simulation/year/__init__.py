"""
A year without an operator: self-management, backups, users and a small quota, with restarts and lost volumes.

- ``scenario`` runs the days, and scales the timers to them.
- ``workload`` chooses the writes.
- ``mistakes`` fills and empties the store, and undoes a large deletion.
- ``learner`` is a permanent learner.
- ``footprint`` checks that the files and the memory of each member stay bounded.

Writes may be refused for space only on the day when a user fills the store.
"""
