"""
``--initial-cluster-state=auto`` in the cluster simulation.

`members` runs the production startup on simulated machines, `losses` wipes, damages and duplicates them,
`disasters` adds other clusters and an operator's `forks`, and `scenario` checks what the cluster makes of
that.  With backups, `total_losses` strike `sites`, whose members use `restore_targets`; `restore_checks`
verifies each restore, and `restore_operator` ends each wait.

The cluster must return to full strength while a quorum keeps its data.  Histories never mix, a second cluster
is reported, and no warning of an absent seed or of different flags is false.  `total_losses` says what must
hold after the loss of all volumes.
"""
