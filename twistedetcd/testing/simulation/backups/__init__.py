"""
Continuous backups in the cluster simulation.

`scenario` gives all members one faulty `target`, and starts clones of them.  `lineage` records what really
happened in the cluster and in each clone, and `restores` compares restored states with that.

Each restore must give the true state or be refused, and every point that ``backup list`` offers must be
restorable.
"""
