"""Cluster version negotiation and downgrades."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.version import (
    OLDEST_CLUSTER_VERSION,
    Version,
    check_cluster_joinable,
    check_downgrade,
    check_version_not_older,
    decide_cluster_version,
    is_downgrade_complete,
    parse_downgrade_target,
)
from twistedetcd.errors import (
    ClusterVersionUnavailableError,
    DowngradeInProcessError,
    InvalidDowngradeTargetVersionError,
    MemberError,
    WrongDowngradeVersionFormatError,
)

V35, V36 = Version(3, 5), Version(3, 6)


class VersionTests(SynchronousTestCase):
    """Semantic versions."""

    def test_parse_drops_prerelease_and_build_suffixes(self) -> None:
        for text, version in {
            "3.6.14": Version(3, 6, 14),
            "3.6.0-rc.1": V36,
            "3.7.0-alpha.0+git": Version(3, 7),
            "0.0.0+a-b": Version(0, 0),
        }.items():
            self.assertEqual(version, Version.parse(text))
        self.assertEqual("3.6.14", str(Version(3, 6, 14)))

    def test_malformed_version_raises_value_error(self) -> None:
        for text in ("", "3", "3.6", "v3.6.0", "3.6.0.0", "3.06.0", "-3.6.0", "3.6.0-", "3.6.0\n"):
            self.assertRaises(ValueError, Version.parse, text)
        for text in ("3.6.\u0660", "3.6.0 ", "3.6.1234567890"):
            self.assertRaises(ValueError, Version.parse, text)

    def test_versions_compare_numerically(self) -> None:
        self.assertLess(Version.parse("3.9.9"), Version.parse("3.10.0"))
        self.assertLess(Version.parse("3.10.9"), Version.parse("4.0.0"))


class DecideTests(SynchronousTestCase):
    """How the leader chooses the cluster version."""

    def test_first_cluster_version_is_the_lowest_server_version(self) -> None:
        """While a member's version is unknown, it is the oldest supported version."""
        self.assertEqual(V35, decide_cluster_version({1: Version(3, 6, 2), 2: Version(3, 5, 21)}, None))
        self.assertEqual(OLDEST_CLUSTER_VERSION, decide_cluster_version({1: Version(3, 6, 2), 2: None}, None))
        self.assertEqual(OLDEST_CLUSTER_VERSION, decide_cluster_version({}, None))

    def test_cluster_version_rises_once_all_member_versions_are_known(self) -> None:
        self.assertEqual(V36, decide_cluster_version({1: Version(3, 6, 2), 2: V36}, V35))
        self.assertEqual(V36, decide_cluster_version({1: Version(3, 6, 2)}, OLDEST_CLUSTER_VERSION))
        self.assertIsNone(decide_cluster_version({1: Version(3, 6, 2), 2: None}, V35))

    def test_patch_release_or_older_member_leaves_cluster_version_unchanged(self) -> None:
        self.assertIsNone(decide_cluster_version({1: Version(3, 6, 2), 2: Version(3, 6, 9)}, V36))
        self.assertIsNone(decide_cluster_version({1: Version(3, 6, 2), 2: Version(3, 5, 1)}, V36))
        self.assertIsNone(decide_cluster_version({}, V36))


class DowngradeTests(SynchronousTestCase):
    def test_downgrade_holds_cluster_version_at_target_until_cancelled(self) -> None:
        servers = {1: Version(3, 6, 14), 2: Version(3, 6, 2)}
        self.assertEqual(V35, decide_cluster_version(servers, V36, V35))
        self.assertIsNone(decide_cluster_version(servers, V35, V35))
        self.assertEqual(V36, decide_cluster_version(servers, V35), "once it is cancelled")

    def test_cluster_version_drops_only_if_all_members_report_one_minor_above_the_target(self) -> None:
        self.assertIsNone(decide_cluster_version({1: V36, 2: None}, V36, V35))
        self.assertIsNone(decide_cluster_version({1: Version(3, 7), 2: Version(3, 7)}, V36, V35))
        self.assertIsNone(decide_cluster_version({1: V36}, V36, Version(3, 4)))

    def test_downgrade_is_complete_once_all_members_run_the_target(self) -> None:
        self.assertTrue(is_downgrade_complete({1: Version(3, 5, 21), 2: V35}, V35))
        self.assertFalse(is_downgrade_complete({1: Version(3, 5, 21), 2: V36}, V35))
        self.assertFalse(is_downgrade_complete({1: V35, 2: None}, V35))

    def test_downgrade_target_is_major_minor_or_a_full_version(self) -> None:
        """The accepted forms are those of etcd 3.6.17."""
        for text in ("3.5", "3.5.0", "3.5.21", "3.5.0-rc.1", "03.5"):
            self.assertEqual(V35, parse_downgrade_target(text), text)
        for text in (
            "",
            "3",
            "x",
            "3.5.x",
            "v3.5",
            " 3.5",
            "3.5.1.2",
            "3.5\n",
            "3.5-rc",
            "3.9999999999",
            "3.\u0665",
        ):
            self.assertRaises(WrongDowngradeVersionFormatError, parse_downgrade_target, text)

    def test_invalid_target_is_reported_before_downgrade_in_progress(self) -> None:
        check_downgrade(V35, "3.6.0", False)
        self.assertRaises(ClusterVersionUnavailableError, check_downgrade, V35, "", False)
        for target in (Version(3, 4), V36, Version(3, 7), Version(2, 5)):
            self.assertRaises(InvalidDowngradeTargetVersionError, check_downgrade, target, "3.6.0", True)
        self.assertRaises(DowngradeInProcessError, check_downgrade, V35, "3.6.0", True)


class JoinTests(SynchronousTestCase):
    def test_join_needs_every_reported_cluster_version_to_be_supported(self) -> None:
        """At least one member must report a version."""
        own = Version(3, 6, 14)
        for clusters in ([V36], [OLDEST_CLUSTER_VERSION], [V35, None]):
            check_cluster_joinable(clusters, own)
        refused: list[list[Version | None]] = [
            [],
            [None],
            [Version(3, 7)],
            [V36, Version(2, 3)],
            [Version(3, 4)],
        ]
        for clusters in refused:
            error = self.assertRaises(MemberError, check_cluster_joinable, clusters, own)
            self.assertTrue(str(error).startswith("incompatible with current running cluster: "), error)

    def test_server_older_than_cluster_version_refuses_to_start(self) -> None:
        check_version_not_older(Version(3, 6, 1), Version(3, 6, 0))
        check_version_not_older(Version(3, 6, 0), Version(3, 6, 1))
        check_version_not_older(Version(3, 6), OLDEST_CLUSTER_VERSION)
        error = self.assertRaises(MemberError, check_version_not_older, Version(3, 5, 21), V36)
        self.assertEqual(
            "invalid downgrade; server version 3.5.21 is lower than determined cluster version 3.6.0; "
            "run `etcdctl downgrade enable 3.5` on the cluster first, or use a later twistedetcd release",
            str(error),
        )
