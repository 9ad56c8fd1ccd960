"""
Starts a member: finds its place in a cluster, and connects its components.

``assembly`` builds the member on the data that `twistedetcd.member_data` opens, and ``open_member`` adds real
threads and sockets.  `twistedetcd.service.EtcdService` has a ``lifecycle``, a ``member_slot`` that each
``member_start`` fills, and ``in_process_clients``.

Before that, a new member finds its cluster through ``joining`` or ``v3_discovery``.  With ``unattended``, it
instead enrolls itself (``auto``) or restores a backup (``restoring``).  Enrollment may end in a restore, so
``auto`` uses ``restoring``; what both need is in ``waiting``, ``volume`` and ``restore_environment``.
"""
