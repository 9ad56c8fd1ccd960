"""``member``, ``endpoint``, ``move-leader``, ``defrag``, ``alarm``, ``downgrade`` and ``snapshot``."""

import errno
import json
import os
from collections.abc import Callable
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, fail, succeed

from tests.cli.ctl import CtlCase
from twistedetcd.errors import Code, EtcdError
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.pb.backup_pb2 import BackupNowResponse

CLUSTER, MEMBER = 0xABC, 0xDEF


class StubChannel:
    """
    A channel that returns canned responses.

    Attributes:
        requests: The requests received, each with its method name.
    """

    closed = False

    def __init__(self, **responses: Any) -> None:
        self.requests: list[tuple[str, Any]] = []
        self.timeout_seconds_by_method: dict[str, float | None] = {}
        self._responses = responses

    def call(self, path: str, request: Any, seconds: float | None = None) -> Deferred[Any]:
        """See `IChannel`."""
        method = path.rpartition("/")[2]
        self.requests.append((method, request))
        self.timeout_seconds_by_method[method] = seconds
        response = self._responses[method]
        if isinstance(response, Exception):
            return fail(response)
        if hasattr(response, "header"):
            response.header.cluster_id, response.header.member_id = CLUSTER, MEMBER
        return succeed(response)

    def open(self, path: str, received: Callable[[Any], None]) -> Any:
        """See `IChannel`."""
        return _StubStream(self._responses[path.rpartition("/")[2]], received)


class _StubStream:
    """A stream that delivers all its responses at once; the last one may be an error."""

    def __init__(self, responses: list[Any], received: Callable[[Any], None]) -> None:
        self.ended: Deferred[None] = Deferred()
        self._responses = responses
        self._received = received

    def send(self, request: Any, lasts: bool = False) -> None:
        """See `IOpenCall`."""
        for response in self._responses:
            if isinstance(response, Exception):
                self.ended.errback(response)
                return
            self._received(response)
        self.ended.callback(None)


def member(number: int, name: str, *peer_urls: str, learner: bool = False) -> rpc.Member:
    """Build an entry of a member list."""
    client_urls = [f"http://{name}:2379"] if name else []
    return rpc.Member(ID=number, name=name, peerURLs=peer_urls, clientURLs=client_urls, isLearner=learner)


class StubChannelCase(CtlCase):
    """Runs commands against a channel with canned responses."""

    def stub_responses(self, **responses: Any) -> StubChannel:
        """Install a channel that returns these responses, keyed by method name."""
        self.process.channel = channel = StubChannel(**responses)  # type: ignore[assignment]
        return channel


class MemberTests(StubChannelCase):
    """Membership commands."""

    def test_member_list_shows_nameless_member_as_unstarted(self) -> None:
        members = [member(1, "m1", "http://a:1", "http://b:1"), member(0xFF, "", "http://c:1", learner=True)]
        self.stub_responses(MemberList=rpc.MemberListResponse(members=members))
        self.assertEqual(
            [
                "1, started, m1, http://a:1,http://b:1, http://m1:2379, false",
                "ff, unstarted, , http://c:1, , true",
            ],
            self.run_ok("member list").splitlines(),
        )
        self.assertIn("|   m1 | http://a:1,http://b:1 |", self.run_ok("member list -w table"))
        document = json.loads(self.run_ok("member list -w json --hex"))
        self.assertEqual(("abc", "ff"), (document["header"]["cluster_id"], document["members"][1]["ID"]))

    def test_member_add_prints_the_environment_for_the_new_member(self) -> None:
        members = [member(1, "m1", "http://a:1"), member(2, "", "http://b:1", "http://c:1")]
        response = rpc.MemberAddResponse(member=members[1], members=members)
        channel = self.stub_responses(MemberAdd=response)
        printed = self.run_ok("member add m2 --learner --peer-urls=http://b:1,http://c:1")
        self.assertEqual(
            [
                "Member                2 added to cluster              abc",
                "",
                'ETCD_NAME="m2"',
                'ETCD_INITIAL_CLUSTER="m1=http://a:1,m2=http://b:1,m2=http://c:1"',
                'ETCD_INITIAL_ADVERTISE_PEER_URLS="http://b:1,http://c:1"',
                'ETCD_INITIAL_CLUSTER_STATE="existing"',
            ],
            printed.splitlines(),
        )
        request = rpc.MemberAddRequest(peerURLs=["http://b:1", "http://c:1"], isLearner=True)
        self.assertEqual([("MemberAdd", request)], channel.requests)

    def test_remove_promote_and_update_take_hexadecimal_member_ids(self) -> None:
        channel = self.stub_responses(
            MemberRemove=rpc.MemberRemoveResponse(),
            MemberUpdate=rpc.MemberUpdateResponse(),
            MemberPromote=rpc.MemberPromoteResponse(),
        )
        suffix = f"cluster {CLUSTER:16x}\n"
        self.assertEqual(f"Member {255:16x} removed from {suffix}", self.run_ok("member remove ff"))
        self.assertEqual(f"Member {255:16x} promoted in {suffix}", self.run_ok("member promote ff"))
        self.assertEqual(
            f"Member {255:16x} updated in {suffix}", self.run_ok("member update ff --peer-urls=http://a:1")
        )
        self.assertEqual([255, 255, 255], [request.ID for _, request in channel.requests])

    def test_invalid_member_arguments_fail_without_sending_a_request(self) -> None:
        channel = self.stub_responses()
        for line, status, reason in (
            ("member add", 128, "member name not provided"),
            ("member add m2", 128, "member peer urls not provided"),
            (
                "member add m2 http://a:1",
                128,
                "too many arguments, did you mean --peer-urls=http://a:1",
            ),
            (
                "member add m2 --peer-urls=a",
                1,
                "URL scheme must be http, https, unix, or unixs: a",
            ),
            ("member remove", 128, "member ID is not provided"),
            (
                "member remove -- -1",
                128,
                'bad member ID arg (strconv.ParseUint: parsing "-1": invalid syntax), expecting ID in Hex',
            ),
        ):
            self.assertEqual(reason, self.run_failing(line, status), line)
        self.assertEqual([], channel.requests)

    def test_move_leader_needs_the_leader_among_the_endpoints(self) -> None:
        self.stub_responses(Status=rpc.StatusResponse(leader=MEMBER), MoveLeader=rpc.MoveLeaderResponse())
        self.assertEqual("Leadership transferred from def to ff\n", self.run_ok("move-leader ff"))
        self.stub_responses(Status=rpc.StatusResponse(leader=7))
        self.assertEqual(
            "no leader endpoint given at [a:1 b:1]",
            self.run_failing("move-leader ff --endpoints=a:1,b:1", 128),
        )


class EndpointTests(StubChannelCase):
    """Commands that query each endpoint separately."""

    def test_endpoint_status_prints_readable_sizes_and_reports_timeouts(self) -> None:
        status = rpc.StatusResponse(version="3.6.0", dbSize=40_000, dbSizeInUse=10_000, leader=MEMBER)
        self.stub_responses(Status=status)
        row = "a:1, def, 3.6.0, , 40 kB, 10 kB, 75%, 0 B, true, false, 0, 0, 0, , , false\n"
        self.assertEqual(row, self.run_ok("endpoint status --endpoints=a:1"))
        [document] = json.loads(self.run_ok("endpoint status --endpoints=a:1 -w json"))
        self.assertEqual(("a:1", 40_000), (document["Endpoint"], document["Status"]["dbSize"]))
        self.stub_responses(Status=EtcdError.told(Code.DEADLINE_EXCEEDED, "a:1 is silent"))
        result = self.run_line("endpoint status --endpoints=a:1")
        self.assertEqual((1, ""), result[:2])
        self.assertIn('"error":"a:1 is silent"', result.errors)
        self.assertIn("status of endpoint a:1 (context deadline exceeded)\n", result.errors)

    def test_cluster_flag_queries_the_client_url_of_every_member(self) -> None:
        members = [member(1, "m1"), member(2, "m2")]
        self.stub_responses(
            MemberList=rpc.MemberListResponse(members=members),
            HashKV=rpc.HashKVResponse(hash=5, hash_revision=3),
        )
        self.assertEqual(
            "http://m1:2379, 5, 3\nhttp://m2:2379, 5, 3\n", self.run_ok("endpoint --cluster hashkv")
        )

    def test_cluster_flag_sends_a_login_without_tls_only_if_the_endpoints_do(self) -> None:
        both = rpc.Member(ID=1, name="m1", clientURLs=["http://m1:1", "https://m1:2"])
        hashed = rpc.HashKVResponse(hash=5)
        self.stub_responses(MemberList=rpc.MemberListResponse(members=[both]), HashKV=hashed)
        for flags, is_plain_used in (
            ("--user=a:b --endpoints=https://a:1", False),
            ("--user=a:b --endpoints=a:1 --cacert=ca.pem", False),
            ("--user=a:b --endpoints=a:1", True),
            ("--endpoints=https://a:1", True),
        ):
            output = self.run_ok(f"endpoint hashkv --cluster {flags}")
            self.assertEqual((True, is_plain_used), ("https://m1:2" in output, "http://m1:1" in output))
        self.stub_responses(MemberList=rpc.MemberListResponse(members=[both, member(2, "m2")]))
        result = self.run_line("endpoint hashkv --cluster --user=a:b --endpoints=https://a:1")
        self.assertIn("member 2 advertises no client URL with TLS", result.errors)

    def test_endpoint_health_fails_on_alarm_but_not_on_permission_denied(self) -> None:
        denied = EtcdError.told(Code.PERMISSION_DENIED, "etcdserver: permission denied")
        self.stub_responses(Range=denied, Alarm=rpc.AlarmResponse())
        self.assertIn(
            "a:1 is healthy: successfully committed proposal: took = ",
            self.run_ok("endpoint health --endpoints=a:1"),
        )
        alarms = [rpc.AlarmMember(memberID=1, alarm=rpc.NOSPACE)]
        self.stub_responses(Range=rpc.RangeResponse(), Alarm=rpc.AlarmResponse(alarms=alarms))
        result = self.run_line("endpoint health --endpoints=a:1")
        reason = "a:1 is unhealthy: failed to commit proposal: Active Alarm(s): NOSPACE "
        self.assertEqual((1, "", f"{reason}\nError: unhealthy cluster\n"), result)

    def test_defrag_reports_success_or_failure_per_endpoint(self) -> None:
        self.stub_responses(Defragment=rpc.DefragmentResponse())
        self.assertRegex(
            self.run_ok("defrag --endpoints=a:1"), r"^Finished defragmenting etcd member\[a:1\]. "
        )
        self.stub_responses(Defragment=EtcdError.told(Code.UNAVAILABLE, "etcdserver: server stopped"))
        result = self.run_line("defrag --endpoints=a:1")
        self.assertEqual(1, result.status)
        self.assertIn(
            "Failed to defragment etcd member[a:1]. took 0s. (etcdserver: server stopped)", result.errors
        )


class MaintenanceTests(StubChannelCase):
    """Alarms, versions, snapshots."""

    def test_backup_now_waits_for_a_long_upload_unless_the_user_sets_a_timeout(self) -> None:
        """To a channel, ``None`` means its default of five seconds."""
        channel = self.stub_responses(Status=rpc.StatusResponse(), Now=BackupNowResponse())
        self.run_ok("backup now")
        self.assertEqual({"Status": 5, "Now": 24 * 3600}, channel.timeout_seconds_by_method)
        self.run_ok("backup now --command-timeout=7s")
        self.assertEqual({"Status": 7, "Now": 7}, channel.timeout_seconds_by_method)

    def test_alarm_disarm_deactivates_each_active_alarm(self) -> None:
        alarms = [rpc.AlarmMember(memberID=7, alarm=rpc.CORRUPT)]
        channel = self.stub_responses(Alarm=rpc.AlarmResponse(alarms=alarms))
        self.assertEqual("memberID:7 alarm:CORRUPT \n", self.run_ok("alarm list"))
        self.assertEqual("memberID:7 alarm:CORRUPT \n", self.run_ok("alarm disarm"))
        request = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=7, alarm=rpc.CORRUPT)
        self.assertEqual(request, channel.requests[-1][1])

    def test_each_downgrade_subcommand_sends_its_action_and_reports_success(self) -> None:
        channel = self.stub_responses(Downgrade=rpc.DowngradeResponse(version="3.6"))
        for line, action in (
            ("validate 3.5", rpc.DowngradeRequest.VALIDATE),
            ("enable 3.5", rpc.DowngradeRequest.ENABLE),
            ("cancel", rpc.DowngradeRequest.CANCEL),
        ):
            expected = f"Downgrade {line.split()[0]} success, cluster version 3.6\n"
            self.assertEqual(expected, self.run_ok(f"downgrade {line}"))
            self.assertEqual(action, channel.requests[-1][1].action)
        self.assertEqual("TARGET_VERSION not provided", self.run_failing("downgrade enable", 128))

    def test_snapshot_save_fails_and_leaves_no_file_without_enough_free_space(self) -> None:
        """The first response announces the size."""
        path = self.mktemp()
        self.stub_responses(Snapshot=[rpc.SnapshotResponse(blob=b"x", remaining_bytes=1 << 62)])
        self.assertIn(
            "not enough free space to save the snapshot", self.run_failing(f"snapshot save {path}", 5)
        )
        self.assertEqual([], os.listdir(os.path.dirname(path)))

    def test_snapshot_save_warns_if_its_directory_cannot_be_synced_but_fails_on_an_io_error(self) -> None:
        for number, succeeds in ((errno.EACCES, True), (errno.EINVAL, True), (errno.EIO, False)):
            self.stub_responses(Snapshot=[rpc.SnapshotResponse(blob=b"x" * 512 + b"y" * 32)])
            error = OSError(number, os.strerror(number))
            with mock.patch("twistedetcd.cli.saved_file.sync_directory", side_effect=error):
                result = self.run_line(f"snapshot save {self.mktemp()}")
            self.assertEqual(succeeds, result.status == 0)
            self.assertEqual(succeeds, "Snapshot saved" in result.output)
            self.assertIn("Warning: could not sync" if succeeds else "Error: ", result.errors)

    def test_snapshot_file_is_owner_only_and_exists_only_when_complete(self) -> None:
        path = self.mktemp()
        chunks = [
            rpc.SnapshotResponse(blob=b"x" * 512, remaining_bytes=32, version="3.6.0"),
            rpc.SnapshotResponse(blob=b"y" * 32),
        ]
        self.stub_responses(Snapshot=chunks)
        self.assertEqual(
            f"Snapshot saved at {path}\nServer version 3.6.0\n", self.run_ok(f"snapshot save {path}")
        )
        self.assertEqual((544, 0o600), (os.path.getsize(path), os.stat(path).st_mode & 0o777))
        os.unlink(path)
        lost = EtcdError.told(Code.UNAVAILABLE, "etcdserver: server stopped")
        self.stub_responses(Snapshot=[chunks[0], lost])
        self.assertEqual(lost.message, self.run_failing(f"snapshot save {path}", 5))
        self.stub_responses(Snapshot=chunks[:1])
        self.assertEqual(
            "sha256 checksum not found [bytes: 512]", self.run_failing(f"snapshot save {path}", 5)
        )
        self.assertEqual([], [name for name in os.listdir(os.path.dirname(path)) if path.endswith(name)])
        self.assertIn("could not open /no/s.part (open", self.run_failing("snapshot save /no/s", 5))
        self.assertIn("not multiple [a b]", self.run_failing("snapshot save s --endpoints=a,b", 5))


class EmptyEndpointListTests(CtlCase):
    def test_endpoint_commands_and_defrag_fail_when_the_endpoint_list_is_empty(self):
        """Two unset environment variables in ``$A,$B`` leave only the comma."""
        for command in ("endpoint health", "endpoint status", "endpoint hashkv", "defrag"):
            result = self.run_line(f"--endpoints=, {command}")
            self.assertEqual((2, True), (result.status, "no available endpoints" in result.errors), result)
