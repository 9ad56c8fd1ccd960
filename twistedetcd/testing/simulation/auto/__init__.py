"""
``--initial-cluster-state=auto`` in the cluster simulation.

`members` runs the production startup on simulated machines, `losses` wipes, damages and duplicates them, and
`scenario` checks what the cluster makes of that.
"""
