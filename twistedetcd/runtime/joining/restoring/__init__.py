"""
The start of a member with ``--restore-if-empty``.

``automatic`` watches the backup target, ``staging`` builds the restored member, and ``succession`` keeps a
replaced history from being served.  They reach the target through ``target_work``, while ``probes`` responds
to health checks.
"""
