"""
The start of a member with ``--initial-cluster-state=auto``, which forms, joins or rejoins a cluster.

``opening`` is the start loop, which a single member with ``--restore-if-empty`` also runs.
`twistedetcd.server.auto` has the part of the running members, and the manual has the rules.
"""
