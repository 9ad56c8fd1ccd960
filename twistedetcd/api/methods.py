"""The gRPC method table, including rejections for unsupported methods."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted.internet.defer import execute

from twistedetcd.api.calls import build_unsupported_method, reject_on_learner
from twistedetcd.api.inprocess import LocalCalls
from twistedetcd.api.inspect.cluster import ClusterInspectionAPI
from twistedetcd.api.inspect.store import StoreInspectionAPI
from twistedetcd.api.inspect.traffic import ClientTraffic
from twistedetcd.api.interceptors.completion import shield_handler_from_wrappers
from twistedetcd.api.rpc.auth import AuthAPI
from twistedetcd.api.rpc.backup import BackupAPI
from twistedetcd.api.rpc.cluster import ClusterAPI
from twistedetcd.api.rpc.election import ElectionAPI
from twistedetcd.api.rpc.health import Health
from twistedetcd.api.rpc.kv import KV
from twistedetcd.api.rpc.lease import LeaseAPI
from twistedetcd.api.rpc.lock import LockAPI
from twistedetcd.api.rpc.maintenance import Maintenance
from twistedetcd.api.rpc.rangestream import RangeStreamAPI
from twistedetcd.api.rpc.watch import WatchAPI, WatchOptions
from twistedetcd.api.security.access import Access
from twistedetcd.api.security.guards import guard
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.passwords import Passwords
from twistedetcd.api.security.tokens import SimpleTokens
from twistedetcd.interfaces import ICallLink
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc import Method
from twistedetcd.server.member import EtcdServer

if TYPE_CHECKING:
    from twistedetcd.backup.service import BackupService


def methods(
    member: EtcdServer,
    txn_operations_max: int,
    watch_options: WatchOptions | None = None,
    allow_membership_changes: bool = False,
    identity: Identity | None = None,
    passwords: Passwords | None = None,
    links: Sequence[ICallLink] = (),
    clients: ClientTraffic | None = None,
    backups: BackupService | None = None,
) -> dict[bytes, Method]:
    """
    Return the table that the gRPC protocol serves.

    Args:
        member: The member.
        txn_operations_max: ``--max-txn-ops``.
        watch_options: Watch service settings; ``None`` for the defaults.
        allow_membership_changes: Whether the membership may be changed.
        identity: Identifies callers; uses simple tokens by default.
        passwords: The password hasher; runs in the calling thread by default.
        links: Call interceptors, outermost first.
        clients: The traffic counters that the client ports update.
        backups: The member's continuous backups, if it makes any.
    """
    access = Access(member, identity or Identity(member.auth, SimpleTokens(member)))
    clients = clients or ClientTraffic(access.identity)
    lease = LeaseAPI(member, access)
    local = LocalCalls(member, access, lease)
    options = watch_options or WatchOptions()
    services = {
        "etcdserverpb.KV": {
            **KV(member, access, txn_operations_max).methods(),
            "RangeStream": RangeStreamAPI(member, access, options.fragment_bytes).build_grpc_method(),
        },
        "etcdserverpb.Lease": lease.methods(),
        "etcdserverpb.Watch": WatchAPI(member, access, options, clients.traffic_of).methods(),
        "etcdserverpb.Maintenance": Maintenance(member, access).methods(),
        "etcdserverpb.Cluster": ClusterAPI(member, access, allow_membership_changes).methods(),
        "etcdserverpb.Auth": AuthAPI(member, access, passwords or Passwords(execute)).methods(),
        "v3lockpb.Lock": LockAPI(local).methods(),
        "v3electionpb.Election": ElectionAPI(local).methods(),
        "grpc.health.v1.Health": Health(member).methods(),
        "twistedetcdpb.Inspect": {
            **StoreInspectionAPI(member, access).methods(),
            **ClusterInspectionAPI(member, clients).methods(),
        },
        "twistedetcdpb.Backup": BackupAPI(member, backups).methods(),
    }
    table = {}
    for path, spec in METHODS.items():
        handler = services.get(spec.service, {}).get(spec.name)
        if handler is None:
            served = reject_on_learner(member, build_unsupported_method(path))
        else:
            served = guard(member, access, path, handler)
        if links:
            served = shield_handler_from_wrappers(served, member.clock)
        for interceptor in reversed(links):
            served = interceptor.around(path, served)
        table[path.encode()] = served
    return table
