"""
The start of a member with ``--initial-cluster-state=auto``, which forms, joins or rejoins a cluster.

``opening`` is the start loop, which a single member with ``--restore-if-empty`` also runs.
`twistedetcd.server.auto` has the part of the running members, and the manual has the rules.

The life of an empty start, whose rules are in ``docs/auto-cluster.md`` and ``docs/automatic-restore.md``:

1. ``opening`` finds no data, and locks the data directory.
2. ``enrollment`` asks the seeds for their status. If a cluster is running, the member joins it, and the
   start ends here. Otherwise the member waits until all seeds say that they are empty. A single member has
   no seeds to ask, and skips this step.
3. Without ``--restore-if-empty``, the first seed forms a new cluster, the other seeds take their places in
   it, and the start ends here.
4. With that flag, `twistedetcd.runtime.joining.restoring.automatic` lists the backup target repeatedly, and
   `twistedetcd.backup.survey` turns each listing into facts. Every seed lists its target, but only one seed
   continues: the first whose target is not known to be empty.
5. One pure function, `twistedetcd.backup.restore_decision.decide`, chooses from those facts whether to
   restore or to wait. `twistedetcd.backup.restore_advice` explains a wait to the operator. If no seed has
   any backup, the cluster is formed as in step 3.
6. `twistedetcd.runtime.joining.restoring.staging` builds the restored member in ``member.restoring``, which
   it may do during the wait for the target to stay unchanged. Once the decision is to restore, one rename
   makes that directory the member's data.
7. The loop in ``opening`` begins again, and now finds data.
   `twistedetcd.runtime.joining.restoring.succession` records the restore in the target, and asks ``decide``
   whether this data may be served. The member then opens as a cluster of one, which the other seeds join as
   in step 2.
"""
