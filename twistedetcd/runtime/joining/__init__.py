"""
Finds a member its cluster, or its data, before it opens.

A new member asks its peers (``static``), perhaps after ``v3_discovery``.  With ``unattended``, it instead
enrolls itself (``auto``) or restores a backup (``restoring``).  Enrollment may end in a restore, so ``auto``
uses ``restoring``; what both need is in ``waiting`` and ``restore_environment``.
"""
