"""
Continuous backups in the cluster simulation.

`scenario` gives all members one faulty `target`, and starts clones of them.  `lineage` records what really
happened in the cluster and in each clone, and `restores` compares restored states with that.
"""
