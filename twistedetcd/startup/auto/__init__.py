"""
The start of a member with ``--initial-cluster-state=auto``, which forms, joins or rejoins a cluster.

`twistedetcd.server.auto` has the part of the running members, and the manual has the rules.
"""
