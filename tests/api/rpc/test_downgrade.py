"""The Downgrade RPC responds as etcd 3.6.17 does."""

from tests.api.calls import APICase
from twistedetcd.errors import Code, NoLeaderError
from twistedetcd.pb.rpc_pb2 import DowngradeRequest, DowngradeResponse, StatusRequest, StatusResponse
from twistedetcd.server.compatibility.versions import VERSION_POLL_SECONDS

DOWNGRADE = "/etcdserverpb.Maintenance/Downgrade"
STATUS = "/etcdserverpb.Maintenance/Status"
VALIDATE, ENABLE, CANCEL = DowngradeRequest.VALIDATE, DowngradeRequest.ENABLE, DowngradeRequest.CANCEL
WRONG_FORMAT = (Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")
INVALID_TARGET = (Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
IN_PROGRESS = (Code.FAILED_PRECONDITION, "etcdserver: cluster has a downgrade job in progress")


class DowngradeTests(APICase):
    """A single member."""

    def setUp(self) -> None:
        super().setUp()
        self.running.pump(VERSION_POLL_SECONDS)  # until there is a cluster version

    def call_downgrade(self, action: DowngradeRequest.DowngradeAction, version: str = "") -> str:
        """Make a Downgrade call and return the version in its response."""
        response = self.call(DOWNGRADE, DowngradeRequest(action=action, version=version), DowngradeResponse)
        self.assertEqual(
            (8, 7, 1), (response.header.cluster_id, response.header.member_id, response.header.revision)
        )
        return response.version

    def status(self) -> tuple[bool, str]:
        """Return the downgrade information from Status."""
        found = self.call(STATUS, StatusRequest(), StatusResponse)
        self.assertTrue(found.HasField("downgradeInfo"))
        return found.downgradeInfo.enabled, found.downgradeInfo.targetVersion

    def test_validating_a_one_minor_version_downgrade_changes_nothing(self) -> None:
        for version in ("3.5", "3.5.0", "3.5.21"):
            self.assertEqual("3.6", self.call_downgrade(VALIDATE, version))
        self.assertEqual((False, ""), self.status())

    def test_downgrade_lowers_the_cluster_version_until_cancelled(self) -> None:
        self.assertEqual("3.6", self.call_downgrade(ENABLE, "3.5"))
        self.assertEqual((True, "3.5.0"), self.status())
        self.assertEqual("3.6.0", self.member.cluster.version)
        self.running.pump(3 * VERSION_POLL_SECONDS)
        self.assertEqual("3.5.0", self.member.cluster.version)
        self.assertEqual((True, "3.5.0"), self.status())
        self.assertEqual("3.5", self.call_downgrade(CANCEL))
        self.assertEqual((False, ""), self.status())
        self.running.pump(VERSION_POLL_SECONDS)
        self.assertEqual("3.6.0", self.member.cluster.version)

    def test_cancel_without_a_downgrade_succeeds_and_proposes_nothing(self) -> None:
        before = self.member.applied_index
        for version in ("", "3.5", "nonsense"):
            self.assertEqual("3.6", self.call_downgrade(CANCEL, version))
        self.assertEqual(before, self.member.applied_index)

    def test_invalid_target_version_or_second_downgrade_is_rejected(self) -> None:
        for action in (VALIDATE, ENABLE):
            for version, refusal in {
                "": WRONG_FORMAT,
                "3": WRONG_FORMAT,
                "v3.5": WRONG_FORMAT,
                "3.4": INVALID_TARGET,
                "3.6": INVALID_TARGET,
                "4.5": INVALID_TARGET,
            }.items():
                request = DowngradeRequest(action=action, version=version)
                self.assertEqual(refusal, self.refused(DOWNGRADE, request), version)
        self.call_downgrade(ENABLE, "3.5")
        for action in (VALIDATE, ENABLE):
            self.assertEqual(
                IN_PROGRESS, self.refused(DOWNGRADE, DowngradeRequest(action=action, version="3.5"))
            )

    def test_unknown_downgrade_action_is_rejected_before_the_version_is_parsed(self) -> None:
        for number in (3, 7, -1):
            request = DowngradeRequest(action=number, version="x")  # type: ignore[arg-type]
            self.assertEqual((Code.UNKNOWN, "etcdserver: unknown method"), self.refused(DOWNGRADE, request))

    def test_downgrade_is_rejected_until_a_cluster_version_is_agreed(self) -> None:
        self.member.cluster.version = ""
        unavailable = (Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade")
        self.assertEqual(unavailable, self.refused(DOWNGRADE, DowngradeRequest(version="3.5")))

    def test_pending_downgrade_call_fails_when_the_member_stops(self) -> None:
        call = self.begin(DOWNGRADE, DowngradeRequest(action=ENABLE, version="3.5"))
        self.successResultOf(self.member.stop())
        self.assertEqual((NoLeaderError.code, "etcdserver: server stopped"), call.status)
