"""
Finds a cluster to join, or a backup to restore, before a member opens its data directory.

A new static member queries its peers (``static``), perhaps after ``v3_discovery``.  A self-managing member,
or one with ``--restore-if-empty``, goes through ``unattended`` instead.  It then forms or joins a cluster
(``auto``), or restores a backup (``restoring``).  ``auto`` uses ``restoring``, because empty seeds may
restore.  What both packages need is in ``waiting`` and ``restore_environment``.
"""
