"""An independent record of who may call each RPC, and how. It must never be generated from the source."""

from collections import namedtuple

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.client.retry import is_read_only_rpc
from twistedetcd.pb.rpcs import RPCS, ServedBy, index_by_path
from twistedetcd.pb.services import METHODS

RECORD = """
RPC                        access       repeat   learner  routes
KV/Range                   PER_REQUEST  yes      yes      kv/range
KV/RangeStream             PER_REQUEST  no       yes
KV/Put                     PER_REQUEST  no       yes      kv/put
KV/DeleteRange             PER_REQUEST  no       no       kv/deleterange
KV/Txn                     PER_REQUEST  depends  no       kv/txn
KV/Compact                 ROOT         no       no       kv/compaction
Watch/Watch                PER_REQUEST  no       no       watch
Lease/LeaseGrant           USER         depends  no       lease/grant
Lease/LeaseRevoke          USER         no       no       lease/revoke kv/lease/revoke
Lease/LeaseKeepAlive       PER_REQUEST  yes      no       lease/keepalive
Lease/LeaseTimeToLive      USER         yes      no       lease/timetolive kv/lease/timetolive
Lease/LeaseLeases          PER_REQUEST  yes      no       lease/leases kv/lease/leases
Cluster/MemberAdd          PER_REQUEST  no       no       cluster/member/add
Cluster/MemberRemove       ROOT         no       no       cluster/member/remove
Cluster/MemberUpdate       ROOT         no       no       cluster/member/update
Cluster/MemberList         USER         yes      no       cluster/member/list
Cluster/MemberPromote      ROOT         no       no       cluster/member/promote
Maintenance/Alarm          PER_REQUEST  depends  no       maintenance/alarm
Maintenance/Status         USER         yes      yes      maintenance/status
Maintenance/Defragment     ROOT         no       no       maintenance/defragment
Maintenance/Hash           ROOT         yes      no       maintenance/hash
Maintenance/HashKV         ROOT         yes      no       maintenance/hashkv
Maintenance/Snapshot       PER_REQUEST  no       yes      maintenance/snapshot
Maintenance/MoveLeader     ROOT         no       no       maintenance/transfer-leadership
Maintenance/Downgrade      ROOT         no       no       maintenance/downgrade
Auth/AuthEnable            ROOT         no       no       auth/enable
Auth/AuthDisable           ROOT         no       no       auth/disable
Auth/AuthStatus            PER_REQUEST  yes      no       auth/status
Auth/Authenticate          PUBLIC       yes      no       auth/authenticate
Auth/UserAdd               PER_REQUEST  no       no       auth/user/add
Auth/UserGet               PER_REQUEST  yes      no       auth/user/get
Auth/UserList              PER_REQUEST  yes      no       auth/user/list
Auth/UserDelete            ROOT         no       no       auth/user/delete
Auth/UserChangePassword    PER_REQUEST  no       no       auth/user/changepw
Auth/UserGrantRole         ROOT         no       no       auth/user/grant
Auth/UserRevokeRole        ROOT         no       no       auth/user/revoke
Auth/RoleAdd               ROOT         no       no       auth/role/add
Auth/RoleGet               PER_REQUEST  yes      no       auth/role/get
Auth/RoleList              PER_REQUEST  yes      no       auth/role/list
Auth/RoleDelete            ROOT         no       no       auth/role/delete
Auth/RoleGrantPermission   ROOT         no       no       auth/role/grant
Auth/RoleRevokePermission  ROOT         no       no       auth/role/revoke
Lock/Lock                  PER_REQUEST  no       no       lock/lock
Lock/Unlock                PER_REQUEST  no       no       lock/unlock
Election/Campaign          PER_REQUEST  no       no       election/campaign
Election/Proclaim          PER_REQUEST  no       no       election/proclaim
Election/Leader            PER_REQUEST  yes      no       election/leader
Election/Observe           PER_REQUEST  no       no       election/observe
Election/Resign            PER_REQUEST  no       no       election/resign
Health/Check               PUBLIC       yes      no
Health/List                PUBLIC       yes      no
Health/Watch               PUBLIC       no       no
Inspect/Browse             USER         yes      no       inspect/browse
Inspect/Changes            USER         yes      no       inspect/changes
Inspect/Usage              USER         yes      no       inspect/usage
Inspect/Times              USER         yes      no       inspect/times
Inspect/Top                ROOT         yes      no       inspect/top
Inspect/Overview           USER         yes      no       inspect/overview
Inspect/Warnings           ROOT         yes      yes      inspect/warnings
Backup/Now                 ROOT         no       yes      backup/now
"""
Row = namedtuple("Row", "access repeat learner routes")
RECORDED_RPCS = {
    name: Row(access, repeat, learner, routes)
    for name, access, repeat, learner, *routes in map(str.split, RECORD.strip().splitlines()[1:])
}
WRITING_REQUESTS = {
    "Txn": {"success": [{"request_put": {"key": b"k"}}]},
    "LeaseGrant": {"ID": 7},
    "Alarm": {"action": "DEACTIVATE"},
}
"""For these RPCs, the empty request changes nothing that matters, and this one does."""


def rpc_name(path):
    return path.rpartition(".")[2]


def describe(path):
    method = METHODS[path]
    requests = method.request(), method.request(**WRITING_REQUESTS.get(method.name, {}))
    repeats = tuple(is_read_only_rpc(path, request) for request in requests)
    return Row(
        RPCS[path].access.name,
        {(True, True): "yes", (True, False): "depends", (False, False): "no"}[repeats],
        "yes" if RPCS[path].served_by is ServedBy.ANY_MEMBER else "no",
        [route for route, target in GRPC_METHOD_BY_URL.items() if target == path],
    )


class RecordTests(SynchronousTestCase):
    def test_every_rpc_has_the_recorded_access_repetition_learner_rule_and_routes(self):
        actual = {rpc_name(path): describe(path) for path in METHODS}
        for name in RECORDED_RPCS | actual:
            self.assertEqual(RECORDED_RPCS.get(name), actual.get(name), f"the row of {name} in {__file__}")

    def test_table_names_a_missing_unknown_or_repeated_entry(self):
        first, *others = RPCS.values()
        for rows, name in (
            (others, first.name),
            ([first, first._replace(name="KV/Unknown", routes=[]), *others], "KV/Unknown"),
            ([first, first, *others], first.name),
            ([first._replace(routes=["kv/put"]), *others], "kv/put"),
        ):
            self.assertIn(name, str(self.assertRaises(LookupError, index_by_path, rows)))
