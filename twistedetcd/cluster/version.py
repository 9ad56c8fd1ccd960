"""
Rules for the cluster version: the lowest etcd version among the members, which all of them behave as.

Pre-release and build suffixes are accepted and ignored.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from twistedetcd.errors import (
    ClusterVersionUnavailableError,
    DowngradeInProcessError,
    InvalidDowngradeTargetVersionError,
    MemberError,
    WrongDowngradeVersionFormatError,
)

_VERSION_PATTERN = re.compile(
    r"(0|[1-9]\d{0,8})\.(0|[1-9]\d{0,8})\.(0|[1-9]\d{0,8})(?:[-+][0-9A-Za-z.+-]+)?", re.ASCII
)
_DOWNGRADE_TARGET_PATTERN = re.compile(
    r"(\d{1,9})\.(\d{1,9})(?:\.\d{1,9}(?:[-+][0-9A-Za-z.+-]+)?)?", re.ASCII
)


class Version(NamedTuple):
    """A semantic version, ordered by major, minor and patch number."""

    major: int
    minor: int
    patch: int = 0

    @classmethod
    def parse(cls, text: str) -> Version:
        """
        Parse a version such as ``3.6.0`` or ``3.6.0-rc.1``.

        Raises:
            ValueError: The text is not a semantic version.
        """
        match = _VERSION_PATTERN.fullmatch(text)
        if match is None:
            raise ValueError(f"not a version: {text!r}")
        return cls(*map(int, match.groups()))

    @property
    def release(self) -> Version:
        """This version with patch number 0, the form used for cluster versions."""
        return self._replace(patch=0)

    @property
    def previous_minor(self) -> Version:
        """The previous minor version, which is the only valid downgrade target."""
        return Version(self.major, self.minor - 1)

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"


OLDEST_CLUSTER_VERSION = Version(3, 0)
"""The cluster version while some member's version is unknown."""
OLDEST_PEER_VERSION = Version(3, 5)
"""The oldest etcd that can share a cluster with this server. Older ones panic at its first entry."""
OLDEST_TRUSTED_VERSION = Version(3, 5, 26)
"""The first etcd 3.5 that repairs the membership in its database, which may list removed members."""
NEWEST_SERVER_VERSION = Version(3, 7, 4)
"""The newest etcd that this server implements."""


def advertised_version(configured: str, data_version: str) -> str:
    """
    Return the etcd version that a member reports.

    A member follows its cluster up to `NEWEST_SERVER_VERSION` and back down.  It never reports more than it
    was configured to or the cluster already has, so it cannot cause an upgrade that no operator asked for.

    Args:
        configured: The lowest version to report.
        data_version: The version of the member's data; possibly empty or invalid.
    """
    return (
        str(NEWEST_SERVER_VERSION) if is_at_least(data_version, NEWEST_SERVER_VERSION.release) else configured
    )


def is_at_least(text: str, minimum: Version) -> bool:
    """Return whether a text is a valid version that is not older than ``minimum``."""
    return _VERSION_PATTERN.fullmatch(text) is not None and Version.parse(text) >= minimum


def describe_downgrade_remedy(supported: Version) -> str:
    """Return what an operator must do with a cluster that is newer than ``supported``."""
    return (
        f"run `etcdctl downgrade enable {supported.major}.{supported.minor}` on the cluster first, "
        "or use a later twistedetcd release"
    )


def decide_cluster_version(
    servers: Mapping[int, Version | None], current: Version | None, target: Version | None = None
) -> Version | None:
    """
    Return the cluster version that the leader should propose.

    Args:
        servers: Each member's server version, by ID; ``None`` if the member did not respond.
        current: The cluster version, if there is one.
        target: The downgrade target, if a downgrade is in progress.

    Returns:
        A version, or ``None`` to keep the current one.  It decreases only during a downgrade.
    """
    known = [version for version in servers.values() if version is not None]
    lowest = min(known).release if known and len(known) == len(servers) else None
    if current is None:
        return lowest or OLDEST_CLUSTER_VERSION
    if target is not None:
        possible = lowest is not None and target == current.previous_minor == lowest.previous_minor
        return target if possible else None
    return lowest if lowest is not None and lowest > current else None


def is_downgrade_complete(servers: Mapping[int, Version | None], target: Version) -> bool:
    """Return whether every member is known to run the downgrade's target version."""
    return all(version is not None and version.release == target for version in servers.values())


def parse_downgrade_target(text: str) -> Version:
    """
    Parse a downgrade target such as ``3.5`` or ``3.5.21``, ignoring the patch number.

    Raises:
        WrongDowngradeVersionFormatError: The text has neither form.
    """
    match = _DOWNGRADE_TARGET_PATTERN.fullmatch(text)
    if match is None:
        raise WrongDowngradeVersionFormatError
    return Version(int(match[1]), int(match[2]))


def check_downgrade(target: Version, current: str, downgrading: bool) -> None:
    """
    Validate a request to start a downgrade.

    Args:
        target: The target version.
        current: The cluster version; empty if there is none yet.
        downgrading: Whether a downgrade is already in progress.

    Raises:
        ClusterVersionUnavailableError: There is no cluster version yet.
        InvalidDowngradeTargetVersionError: The target is not one minor version lower.
        DowngradeInProcessError: A downgrade is already in progress.
    """
    if not current:
        raise ClusterVersionUnavailableError
    if target != Version.parse(current).previous_minor:
        raise InvalidDowngradeTargetVersionError
    if downgrading:
        raise DowngradeInProcessError


def check_cluster_joinable(cluster_versions: Sequence[Version | None], server_version: Version) -> None:
    """
    Check that this server supports the version of the cluster that it is joining.

    Args:
        cluster_versions: The cluster version reported by each other member; ``None`` if it did not respond.
        server_version: Our server version.

    Raises:
        MemberError: One of these versions is out of our range, or none is known.
    """
    known = [version for version in cluster_versions if version is not None]
    if not known or any(
        other != OLDEST_CLUSTER_VERSION and not OLDEST_PEER_VERSION <= other <= server_version.release
        for other in known
    ):
        found = ", ".join(sorted(set(map(str, known)))) or "unknown"
        is_too_new = any(other.release > server_version.release for other in known)
        remedy = describe_downgrade_remedy(server_version) if is_too_new else "upgrade the cluster first"
        if not known:
            remedy = "check that the other members' peer URLs are reachable"
        raise MemberError(
            f"incompatible with current running cluster: its version is {found}, and this member "
            f"supports {OLDEST_PEER_VERSION} to {server_version.release}; {remedy}"
        )


def check_version_not_older(server_version: Version, current: Version) -> None:
    """
    Check that this server is not older than the cluster version, ``current``.

    Raises:
        MemberError: The cluster version is newer.
    """
    if server_version.release < current.release:
        raise MemberError(
            f"invalid downgrade; server version {server_version} is lower than determined cluster "
            f"version {current}; {describe_downgrade_remedy(server_version)}"
        )
