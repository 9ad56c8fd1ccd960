"""Membership and cluster-wide settings, stored in the backend (etcd's membership package)."""

import json
from collections.abc import Callable
from typing import cast

from twistedetcd.cluster.appliers import AgreedAppliers
from twistedetcd.cluster.member import Member, cluster_id, member_id
from twistedetcd.cluster.roster import LEARNERS_MAX, MemberRegistry
from twistedetcd.cluster.version import NEWEST_SERVER_VERSION, Version, is_at_least
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IReadTransaction, IWriteBuffer
from twistedetcd.schema import (
    CLUSTER,
    CLUSTER_VERSION,
    DOWNGRADE_INFO_KEY,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    REQUIRED_APPLIERS_KEY,
    STORAGE_VERSION,
)

__all__ = ["Cluster", "Member", "cluster_id", "member_id"]

OLDEST_RECORDED_STORAGE_VERSION = Version(3, 6)
"""The first etcd version that records a storage version; a backend without one is treated as 3.5."""


class Cluster(MemberRegistry):
    """
    The membership, cluster version, downgrade target and appliers.  Only committed entries change them.

    Args:
        write_buffer: The backend write buffer in which they are stored.
        learners_max: The maximum number of learners; must be the same on all members.
    """

    def __init__(self, write_buffer: IWriteBuffer, learners_max: int = LEARNERS_MAX) -> None:
        super().__init__(learners_max=learners_max)
        self._write_buffer = write_buffer
        self.version = ""
        """The cluster version, such as ``3.6.0``; empty until the members agreed on one."""
        self.downgrade = ""
        """The version that the cluster is being downgraded to, such as ``3.5.0``; usually empty."""
        self.agreed_appliers = AgreedAppliers()
        """The applier plugins that all members run."""
        self.on_attributes_published: list[Callable[[], None]] = []
        """Called after a member has published its name and client URLs."""
        self.on_appliers_changed: list[Callable[[], None]] = []
        """Callbacks invoked when the cluster's applier plugins change."""

    @classmethod
    def read(cls, view: IReadTransaction) -> Cluster:
        """
        Return the cluster that a read transaction holds.  The result must not be changed.

        Raises:
            BackendError: A stored record is corrupt.
        """
        cluster = cls(cast(IWriteBuffer, view))
        cluster._load()
        return cluster

    def restore(self) -> None:
        """
        Reload the membership and cluster-wide settings from the backend, and correct the storage version.

        Raises:
            BackendError: A stored record is corrupt.
        """
        self._load()
        # etcd updates its storage version seconds after the cluster version, so it may be old or missing.
        is_outdated = self._write_buffer.get(META, STORAGE_VERSION) != self._matching_storage_version()
        if is_outdated and is_at_least(self.version, OLDEST_RECORDED_STORAGE_VERSION):
            self.set_version(self.version)

    def _load(self) -> None:
        self._members, self._removed_member_ids = {}, set()
        try:
            for _, data in self._write_buffer.range(MEMBERS, b"", None):
                member = Member.from_json(data)
                self._members[member.id] = member
            for name, _ in self._write_buffer.range(MEMBERS_REMOVED, b"", None):
                self._removed_member_ids.add(int(name, 16))
            self.downgrade = _decode_downgrade_target(
                self._write_buffer.get(CLUSTER, DOWNGRADE_INFO_KEY) or b"{}"
            )
        except ValueError as error:
            raise BackendError(
                f"the store is damaged: cannot decode the cluster membership: {error}"
            ) from error
        self.version = (self._write_buffer.get(CLUSTER, CLUSTER_VERSION) or b"").decode()
        self._set_appliers_and_notify(
            (self._write_buffer.get(CLUSTER, REQUIRED_APPLIERS_KEY) or b"").decode()
        )

    def add(self, member: Member) -> None:
        """Add or overwrite a member without validation."""
        self._store_member(member)

    def set_attributes(self, node_id: int, name: str, client_urls: tuple[str, ...]) -> None:
        """Set a member's published name and client URLs; ignored if it was removed meanwhile."""
        member = self._members.get(node_id)
        if member is not None:
            self._store_member(member._replace(name=name, client_urls=client_urls))
            for notify in self.on_attributes_published:
                notify()

    def set_version(self, version: str) -> None:
        """Store the cluster version and update the storage version to match."""
        self.version = version
        self._write_buffer.put(CLUSTER, CLUSTER_VERSION, version.encode())
        if _is_version_older(version, OLDEST_RECORDED_STORAGE_VERSION):
            self._write_buffer.delete(META, STORAGE_VERSION)
        else:
            self._write_buffer.put(META, STORAGE_VERSION, self._matching_storage_version())

    def _matching_storage_version(self) -> bytes:
        newest = NEWEST_SERVER_VERSION.release
        return str(newest if is_at_least(self.version, newest) else OLDEST_RECORDED_STORAGE_VERSION).encode()

    @property
    def major_minor_version(self) -> str:
        """The cluster's major and minor version, such as ``3.6``."""
        return self.version.rpartition(".")[0]

    @property
    def storage_version(self) -> str:
        """The backend's storage version, which follows the cluster version."""
        stored = self._write_buffer.get(META, STORAGE_VERSION)
        return stored.decode() if stored else str(OLDEST_RECORDED_STORAGE_VERSION.previous_minor)

    def set_downgrade(self, target: str) -> None:
        """Store the downgrade target version; an empty target ends the downgrade."""
        self.downgrade = target
        fields = {"target-version": target, "enabled": bool(target)}
        self._write_buffer.put(
            CLUSTER, DOWNGRADE_INFO_KEY, json.dumps(fields, separators=(",", ":")).encode()
        )

    @property
    def appliers(self) -> str:
        """The applier plugins that all members run, in ``--applier`` syntax; usually empty."""
        return self.agreed_appliers.plugins

    def set_appliers(self, appliers: str) -> None:
        """Store the applier plugins that all members must run, given as `AgreedAppliers.to_text`."""
        self._write_buffer.put(CLUSTER, REQUIRED_APPLIERS_KEY, appliers.encode())
        self._set_appliers_and_notify(appliers)

    def _set_appliers_and_notify(self, appliers: str) -> None:
        if (agreed := AgreedAppliers.from_text(appliers)) != self.agreed_appliers:
            self.agreed_appliers = agreed
            for callback in self.on_appliers_changed:
                callback()

    def _store_member(self, member: Member) -> None:
        super()._store_member(member)
        self._write_buffer.put(MEMBERS, _member_backend_key(member.id), member.to_json())

    def _remove_member(self, node_id: int) -> None:
        super()._remove_member(node_id)
        self._write_buffer.delete(MEMBERS, _member_backend_key(node_id))
        self._write_buffer.put(MEMBERS_REMOVED, _member_backend_key(node_id), b"removed")


def _is_version_older(version: str, than: Version) -> bool:
    """Return whether a cluster version is below ``than``; a malformed one gives false instead of raising."""
    try:
        return Version.parse(version) < than
    except ValueError:
        return False


def _decode_downgrade_target(data: bytes) -> str:
    fields = json.loads(data)
    if not isinstance(fields, dict):
        raise ValueError(f"malformed cluster downgrade record: {fields!r}")
    return str(fields.get("target-version") or "") if fields.get("enabled") else ""


def _member_backend_key(node_id: int) -> bytes:
    return b"%x" % node_id
