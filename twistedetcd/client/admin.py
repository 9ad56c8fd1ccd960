"""The client's methods for membership, maintenance, users and roles."""

import os
import sys
from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from secrets import token_hex
from typing import Any, Literal

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twistedetcd.client.txn import range_of
from twistedetcd.client.waiting import require_reactor_thread
from twistedetcd.errors import Code, EtcdError
from twistedetcd.files.small import replacing_file
from twistedetcd.interfaces import IChannel
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.snapshots import UNCONFIRMED_SNAPSHOT_WARNING, is_unconfirmed
from twistedetcd.util.fsync import sync_directory
from twistedetcd.util.logger import Logger
from twistedetcd.util.windows import reject_windows

if sys.platform != "win32":  # Only `AdminClient.snapshot` needs Unix.
    from twistedetcd.files.local import LOCAL_FILES

CLUSTER_SERVICE, MAINTENANCE_SERVICE, AUTH_SERVICE = (
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Auth/",
)
FSYNC_INTERVAL_BYTES = 4 << 20
"""A snapshot file is synced at this interval, so that no single fsync blocks the reactor for long."""


def _as_url_list(urls: str | Iterable[str]) -> list[str]:
    return urls.split(",") if isinstance(urls, str) else list(urls)


_log = Logger()


class AdminClient:
    """The base of `EtcdClient`: raw RPCs and cluster administration."""

    def __init__(self, channel: IChannel, clock: IReactorTime) -> None:
        self.channel = IChannel(channel)
        self.clock: IReactorTime = getattr(channel, "clock", clock)

    def call(self, path: str, request: Any, seconds: float | None = None) -> Deferred[Any]:
        """Make any unary RPC, given its gRPC path, its request message and optionally a timeout."""
        require_reactor_thread(self.clock)
        return self.channel.call(path, request, seconds)

    def _call_without_result(self, path: str, request: Any, seconds: float | None = None) -> Deferred[None]:
        return self.call(path, request, seconds).addCallback(lambda _: None)

    def snapshot(self, path: str | os.PathLike[str]) -> Deferred[None]:
        """Save a database snapshot.  The file appears only once it is complete, verified and durable."""
        require_reactor_thread(self.clock)
        reject_windows(OSError)
        return Deferred.fromCoroutine(self._download_snapshot(Path(path).absolute()))

    async def _download_snapshot(self, path: Path) -> None:
        digest, tail = sha256(), b""  # the stream ends with the digest of everything before it
        size = 0

        def write_snapshot_chunk(response: rpc.SnapshotResponse) -> None:
            nonlocal tail, size
            data = tail + response.blob
            digest.update(data[: -digest.digest_size])
            tail = data[-digest.digest_size :]
            file.write(size, response.blob)
            size += len(response.blob)
            if len(response.blob) > size % FSYNC_INTERVAL_BYTES:
                file.sync()
            if is_unconfirmed(response):
                _log.warn(UNCONFIRMED_SNAPSHOT_WARNING)

        # The temporary name is random, because several downloads to one path may be in flight.
        with replacing_file(LOCAL_FILES, str(path), f"{path}.{token_hex(4)}.part") as file:
            call = self.channel.open(MAINTENANCE_SERVICE + "Snapshot", write_snapshot_chunk)
            call.send(rpc.SnapshotRequest())
            await call.ended
            if tail != digest.digest():
                raise EtcdError.told(
                    Code.DATA_LOSS, "the snapshot does not match its checksum; download it again"
                )
        sync_directory(path.parent)

    def members(self) -> Deferred[list[rpc.Member]]:
        """Return the cluster's members."""
        request = rpc.MemberListRequest(linearizable=True)
        return self.call(CLUSTER_SERVICE + "MemberList", request).addCallback(
            lambda response: list(response.members)
        )

    def add_member(self, peer_urls: str | Iterable[str], learner: bool = False) -> Deferred[rpc.Member]:
        """Add a voting member or a learner, and return it.  Start its process afterwards."""
        request = rpc.MemberAddRequest(peerURLs=_as_url_list(peer_urls), isLearner=learner)
        return self.call(CLUSTER_SERVICE + "MemberAdd", request).addCallback(lambda response: response.member)

    def update_member(self, member_id: int, peer_urls: str | Iterable[str]) -> Deferred[None]:
        """Replace a member's peer URLs."""
        request = rpc.MemberUpdateRequest(ID=member_id, peerURLs=_as_url_list(peer_urls))
        return self._call_without_result(CLUSTER_SERVICE + "MemberUpdate", request)

    def promote_member(self, member_id: int) -> Deferred[None]:
        """Make a learner that has caught up a voting member."""
        return self._call_without_result(
            CLUSTER_SERVICE + "MemberPromote", rpc.MemberPromoteRequest(ID=member_id)
        )

    def remove_member(self, member_id: int) -> Deferred[None]:
        """Remove a member from the cluster."""
        return self._call_without_result(
            CLUSTER_SERVICE + "MemberRemove", rpc.MemberRemoveRequest(ID=member_id)
        )

    def status(self) -> Deferred[rpc.StatusResponse]:
        """
        Return one member's version, leader and database size.

        To select the member, create a client with only that member's endpoint.
        """
        return self.call(MAINTENANCE_SERVICE + "Status", rpc.StatusRequest())

    def defragment(self, seconds: float = 600.0) -> Deferred[None]:
        """
        Defragment one member's database, waiting up to ``seconds``.

        To select the member, create a client with only that member's endpoint.
        """
        return self._call_without_result(MAINTENANCE_SERVICE + "Defragment", rpc.DefragmentRequest(), seconds)

    def alarms(self) -> Deferred[list[rpc.AlarmMember]]:
        """Return the active alarms."""
        request = rpc.AlarmRequest()
        return self.call(MAINTENANCE_SERVICE + "Alarm", request).addCallback(
            lambda response: list(response.alarms)
        )

    def disarm(self, alarm: rpc.AlarmMember) -> Deferred[None]:
        """Clear an alarm that ``alarms()`` returned."""
        request = rpc.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
        return self._call_without_result(MAINTENANCE_SERVICE + "Alarm", request)

    def enable_auth(self) -> Deferred[None]:
        """Require authentication.  The user ``root`` must exist and have the role ``root``."""
        return self._call_without_result(AUTH_SERVICE + "AuthEnable", rpc.AuthEnableRequest())

    def disable_auth(self) -> Deferred[None]:
        """Stop requiring authentication."""
        return self._call_without_result(AUTH_SERVICE + "AuthDisable", rpc.AuthDisableRequest())

    def users(self) -> Deferred[list[str]]:
        """Return the names of all users."""
        request = rpc.AuthUserListRequest()
        return self.call(AUTH_SERVICE + "UserList", request).addCallback(
            lambda response: list(response.users)
        )

    def add_user(self, user: str, password: str | None) -> Deferred[None]:
        """Create a user.  If ``password`` is ``None``, the user needs a client certificate."""
        request = rpc.AuthUserAddRequest(
            name=user, password=password, options={"no_password": password is None}
        )
        return self._call_without_result(AUTH_SERVICE + "UserAdd", request)

    def delete_user(self, user: str) -> Deferred[None]:
        """Delete a user."""
        return self._call_without_result(AUTH_SERVICE + "UserDelete", rpc.AuthUserDeleteRequest(name=user))

    def change_password(self, user: str, password: str) -> Deferred[None]:
        """Set a user's password."""
        request = rpc.AuthUserChangePasswordRequest(name=user, password=password)
        return self._call_without_result(AUTH_SERVICE + "UserChangePassword", request)

    def user_roles(self, user: str) -> Deferred[list[str]]:
        """Return the names of a user's roles."""
        request = rpc.AuthUserGetRequest(name=user)
        return self.call(AUTH_SERVICE + "UserGet", request).addCallback(lambda response: list(response.roles))

    def grant_role(self, user: str, role: str) -> Deferred[None]:
        """Give a role to a user."""
        return self._call_without_result(
            AUTH_SERVICE + "UserGrantRole", rpc.AuthUserGrantRoleRequest(user=user, role=role)
        )

    def revoke_role(self, user: str, role: str) -> Deferred[None]:
        """Take a role from a user."""
        return self._call_without_result(
            AUTH_SERVICE + "UserRevokeRole", rpc.AuthUserRevokeRoleRequest(name=user, role=role)
        )

    def roles(self) -> Deferred[list[str]]:
        """Return the names of all roles."""
        request = rpc.AuthRoleListRequest()
        return self.call(AUTH_SERVICE + "RoleList", request).addCallback(
            lambda response: list(response.roles)
        )

    def add_role(self, role: str) -> Deferred[None]:
        """Create a role without permissions."""
        return self._call_without_result(AUTH_SERVICE + "RoleAdd", rpc.AuthRoleAddRequest(name=role))

    def delete_role(self, role: str) -> Deferred[None]:
        """Delete a role, and take it from all users."""
        return self._call_without_result(AUTH_SERVICE + "RoleDelete", rpc.AuthRoleDeleteRequest(role=role))

    def role_permissions(self, role: str) -> Deferred[list[Permission]]:
        """Return a role's permissions."""
        request = rpc.AuthRoleGetRequest(role=role)
        return self.call(AUTH_SERVICE + "RoleGet", request).addCallback(lambda response: list(response.perm))

    def grant_permission(
        self,
        role: str,
        access: Literal["read", "write", "readwrite"],
        key: str | bytes,
        end: str | bytes | None = None,
    ) -> Deferred[None]:
        """
        Give a role access to a key, or to the range [``key``, ``end``).

        Raises:
            ValueError: The range is outside a prefixed client's prefix.  Pass whole keys, with the prefix.
        """
        request = rpc.AuthRoleGrantPermissionRequest(
            name=role, perm=Permission(permType=access.upper(), **range_of(key, end))
        )
        return self._call_without_result(AUTH_SERVICE + "RoleGrantPermission", request)

    def revoke_permission(
        self, role: str, key: str | bytes, end: str | bytes | None = None
    ) -> Deferred[None]:
        """Remove the permission that a role was granted for exactly this key or range."""
        request = rpc.AuthRoleRevokePermissionRequest(role=role, **range_of(key, end))
        return self._call_without_result(AUTH_SERVICE + "RoleRevokePermission", request)
