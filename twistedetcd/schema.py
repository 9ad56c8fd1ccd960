"""
The names of backend buckets and keys, each with the package that owns it.

Names and encodings match etcd's, so that snapshots are interchangeable.
Buckets and keys may be added, but the meaning of a released one never changes.
"""

KEY = b"key"
"""The mvcc bucket: encoded revision → ``mvccpb.KeyValue``; written once, removed by compaction."""

META = b"meta"
"""The metadata bucket of the state machine; each of its keys is owned by one package."""

CONSISTENT_INDEX = b"consistent_index"  # server: index of the last applied entry, 8 bytes big-endian
APPLIED_TERM_KEY = b"term"  # server: its term, 8 bytes big-endian
CONF_STATE = b"confState"  # server: JSON of raftpb.ConfState
SCHEDULED_COMPACTION_KEY = b"scheduledCompactRev"  # mvcc: the last accepted compaction, a 17-byte revision
FINISHED_COMPACTION_KEY = b"finishedCompactRev"  # mvcc: the last completed compaction, a 17-byte revision
STORAGE_VERSION = b"storageVersion"  # server: text
# snap: the index of the snapshot being installed, if any, 8 bytes big-endian
INSTALLING_SNAPSHOT_INDEX = b"installing"
RECORD_CHECKSUM = b"recordChecksum"  # record_checksum: local to a member, and in no snapshot or hash

MEMBERS = b"members"
"""Bucket owned by cluster: member ID in lower-case hex → the member as JSON."""

MEMBERS_REMOVED = b"members_removed"
"""Bucket owned by cluster: removed member's ID in lower-case hex → ``removed``; never deleted."""

CLUSTER = b"cluster"
"""Bucket owned by cluster: the cluster version, downgrade state and applier plugins."""

CLUSTER_VERSION = b"clusterVersion"  # text, "3.6.0"
DOWNGRADE_INFO_KEY = b"downgrade"  # JSON, {"target-version":"3.5.0","enabled":true}
REQUIRED_APPLIERS_KEY = b"appliers"  # see cluster.appliers; a twistedetcd extension

LEASE = b"lease"
"""Bucket owned by lease: lease ID, 8 bytes big-endian → ``leasepb.Lease``."""

ALARM = b"alarm"
"""Bucket owned by cluster: an active ``etcdserverpb.AlarmMember`` → empty value."""

AUTH = b"auth"
"""Bucket owned by auth: whether authentication is enabled, and the auth revision."""

AUTH_ENABLED = b"authEnabled"  # one byte, 1 or 0
AUTH_REVISION = b"authRevision"  # 8 bytes big-endian; none before the first change of users or roles

FIRST_AUTH_REVISION = (1).to_bytes(8, "big")
"""The auth revision if none is stored. Snapshots write it out, so only some members may store it."""

AUTH_USERS = b"authUsers"
"""Bucket owned by auth: user name → ``authpb.User``."""

AUTH_ROLES = b"authRoles"
"""Bucket owned by auth: role name → ``authpb.Role``."""

SNAPSHOT_BUCKETS = (
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    b"members_removed",
    META,
)
"""The buckets of a database snapshot, sorted.  As in etcd, all are present even if empty."""
