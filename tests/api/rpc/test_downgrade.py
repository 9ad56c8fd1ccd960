"""Downgrade, as etcd 3.6.17 answers it."""

from __future__ import annotations

from tests.api.calls import APICase
from twistedetcd.errors import Code, NoLeaderError
from twistedetcd.pb.rpc_pb2 import DowngradeRequest, DowngradeResponse, StatusRequest, StatusResponse
from twistedetcd.server.coordination.versions import LOOK_SECONDS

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
        self.running.pump(LOOK_SECONDS)  # until there is a cluster version

    def ask(self, action: DowngradeRequest.DowngradeAction, version: str = "") -> str:
        """Ask; returns the version in the answer."""
        answer = self.call(DOWNGRADE, DowngradeRequest(action=action, version=version), DowngradeResponse)
        self.assertEqual(
            (8, 7, 1), (answer.header.cluster_id, answer.header.member_id, answer.header.revision)
        )
        return answer.version

    def status(self) -> tuple[bool, str]:
        """What the status says of a downgrade."""
        found = self.call(STATUS, StatusRequest(), StatusResponse)
        self.assertTrue(found.HasField("downgradeInfo"))
        return found.downgradeInfo.enabled, found.downgradeInfo.targetVersion

    def test_validate(self) -> None:
        """To one minor version lower it would be possible; nothing is changed."""
        for version in ("3.5", "3.5.0", "3.5.21"):
            self.assertEqual("3.6", self.ask(VALIDATE, version))
        self.assertEqual((False, ""), self.status())

    def test_there_and_back(self) -> None:
        """The cluster version is lowered and stays there; when the downgrade is cancelled it rises again."""
        self.assertEqual("3.6", self.ask(ENABLE, "3.5"))
        self.assertEqual((True, "3.5.0"), self.status())
        self.assertEqual("3.6.0", self.member.cluster.version)
        self.running.pump(3 * LOOK_SECONDS)
        self.assertEqual("3.5.0", self.member.cluster.version)
        self.assertEqual((True, "3.5.0"), self.status())
        self.assertEqual("3.5", self.ask(CANCEL))
        self.assertEqual((False, ""), self.status())
        self.running.pump(LOOK_SECONDS)
        self.assertEqual("3.6.0", self.member.cluster.version)

    def test_nothing_to_cancel(self) -> None:
        """That is no error, and needs no entry; the version does not matter."""
        before = self.member.applied_index
        for version in ("", "3.5", "nonsense"):
            self.assertEqual("3.6", self.ask(CANCEL, version))
        self.assertEqual(before, self.member.applied_index)

    def test_refused(self) -> None:
        """A version that is none, or none to go to; and a second downgrade."""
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
        self.ask(ENABLE, "3.5")
        for action in (VALIDATE, ENABLE):
            self.assertEqual(
                IN_PROGRESS, self.refused(DOWNGRADE, DowngradeRequest(action=action, version="3.5"))
            )

    def test_unknown_action(self) -> None:
        """An action that does not exist is refused before its version is looked at."""
        for number in (3, 7, -1):
            request = DowngradeRequest(action=number, version="x")  # type: ignore[arg-type]
            self.assertEqual((Code.UNKNOWN, "etcdserver: unknown method"), self.refused(DOWNGRADE, request))

    def test_without_a_cluster_version(self) -> None:
        """Before the members agreed on one there is nothing to lower."""
        self.member.cluster.version = ""
        unavailable = (Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade")
        self.assertEqual(unavailable, self.refused(DOWNGRADE, DowngradeRequest(version="3.5")))

    def test_when_stopping(self) -> None:
        """A call that waits for its read is told that the member stops."""
        call = self.begin(DOWNGRADE, DowngradeRequest(action=ENABLE, version="3.5"))
        self.successResultOf(self.member.stop())
        self.assertEqual((NoLeaderError.code, "etcdserver: server stopped"), call.status)
