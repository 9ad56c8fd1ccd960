"""`EtcdService` runs a member on real files, and releases all resources when it stops."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import resource
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Sequence
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

import grpc  # type: ignore[import-untyped]
from twisted.application.service import MultiService
from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred, DeferredList, DeferredQueue, gatherResults, inlineCallbacks
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.internet.testing import MemoryReactorClock
from twisted.internet.threads import deferToThread
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase, TestCase
from twisted.web.client import Agent, FileBodyProducer, HTTPConnectionPool, readBody
from twisted.web.resource import Resource

from tests.interop.servers import free_ports
from tests.unix_sockets import socket_path
from twistedetcd import service
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.config import Config, parse
from twistedetcd.errors import (
    BackendError,
    CallTimeoutError,
    Code,
    ConfigError,
    EtcdError,
    MemberError,
    NoLeaderError,
    PermissionDeniedError,
    StoppedError,
    StoreInDoubtError,
)
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.probe import FSYNC_SAMPLE_COUNT, measure_median_fsync_seconds
from twistedetcd.pb.rpc_pb2 import (
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    CompactionRequest,
    LeaseGrantRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
)
from twistedetcd.protocols import yielding
from twistedetcd.protocols.grpc.handlers import unary
from twistedetcd.protocols.http1.client import HTTPRequestError
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.schema import LEASE
from twistedetcd.service import EtcdService
from twistedetcd.sockets import listener_watch
from twistedetcd.startup import clientports, disk
from twistedetcd.startup.store.replacement import ReplacementStore
from twistedetcd.startup.store.selection import open_backend
from twistedetcd.wal.opening import LogOptions

reactor: Any = global_reactor


def no_file(path: str) -> bytes:
    """No configuration file is read here."""
    raise FileNotFoundError(path)


def config_of(directory: str, *flags: str, name: str = "one", scheme: str = "http") -> Config:
    """Return a configuration with etcd's defaults that listens on free ports."""
    url = "http://127.0.0.1:2379"
    config = parse(
        [
            f"--name={name}",
            f"--data-dir={directory}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            *flags,
        ],
        {},
        no_file,
    )
    return dataclasses.replace(
        config,
        listen_client_urls=(f"{scheme}://127.0.0.1:0",),
        listen_peer_urls=("http://127.0.0.1:0",),
    )


def open_files(directory: str) -> list[str]:
    """Return the files below a directory that this process has open."""
    found = []
    for descriptor in os.listdir("/proc/self/fd"):
        try:
            path = os.readlink(f"/proc/self/fd/{descriptor}")
        except FileNotFoundError:
            continue
        if path.startswith(os.path.abspath(directory)):
            found.append(path)
    return found


def our_threads() -> list[str]:
    """Return the names of the threads of all members."""
    return [thread.name for thread in threading.enumerate() if "twistedetcd" in thread.name]


class DeferredClient:
    """An in-process client whose response is a Deferred."""

    def __init__(self) -> None:
        self.response: Deferred[bytes] = Deferred()

    def reply(self, message: bytes) -> None:
        self.response.callback(message)

    def fail(self, code: Code, message: str) -> None:
        self.response.errback(RuntimeError(f"{code.name}: {message}"))


def propose(etcd: EtcdService, kind: str, request: Any) -> Deferred[bytes]:
    """Propose a request through raft, and return its response."""
    waiting = DeferredClient()
    etcd.member.propose(kind, request.SerializeToString(), request, waiting)
    return waiting.response


def put(etcd: EtcdService, key: bytes, value: bytes = b"v") -> Deferred[bytes]:
    """Put a key through raft."""
    return propose(etcd, "put", PutRequest(key=key, value=value))


class HalfCloser(Protocol):
    """Sends a request and half-closes the connection. With an empty request it stays idle."""

    def __init__(self, request: bytes) -> None:
        self.request, self.received = request, b""
        self.closed: Deferred[bytes] = Deferred()

    def connectionMade(self) -> None:
        transport: Any = self.transport
        transport.write(self.request)
        if self.request:
            transport.loseWriteConnection()

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.closed.callback(self.received)


class ServiceCase(TestCase):
    """Runs members on the real reactor, with small WAL segments."""

    timeout = 10

    def setUp(self) -> None:
        self.directory = self.mktemp()
        self.patch(disk, "LogOptions", self._small_segment_options)
        self.services: list[EtcdService] = []

    def _small_segment_options(self, **options: Any) -> LogOptions:
        return LogOptions(**options, segment_bytes=256 * 1024)

    def build(self, *flags: str, directory: str = "", name: str = "one", **more: Any) -> EtcdService:
        """Return a service that has not been started."""
        etcd = EtcdService(config_of(directory or self.directory, *flags, name=name), reactor, **more)
        self.services.append(etcd)
        return etcd

    def started(self, *flags: str, **more: Any) -> Deferred[EtcdService]:
        """Start a service, and return it once it is ready."""
        etcd = self.build(*flags, **more)
        etcd.startService()
        return etcd.ready.addCallback(lambda _: etcd)

    def tearDown(self) -> Any:
        stopped: Deferred[Any] = Deferred()
        stopped.callback(None)
        for etcd in self.services:
            stopped.addCallback(lambda _, etcd=etcd: etcd.stopService())
        return stopped.addCallback(lambda _: self.assert_nothing_left())

    def assert_nothing_left(self) -> None:
        """Check that no member has left a thread, an open file or a timer."""
        self.assertEqual([], our_threads())
        self.assertEqual([], open_files(self.directory))
        calls: Sequence[IDelayedCall] = reactor.getDelayedCalls()
        self.assertEqual([], [call for call in calls if "twistedetcd" in str(call)])


class LifecycleTests(ServiceCase):
    """Building, starting, stopping, and starting again."""

    def test_constructor_creates_no_file_thread_or_timer(self) -> None:
        """twistd forks between building the service and starting it."""
        before = reactor.getDelayedCalls()
        self.build()
        self.assertFalse(os.path.exists(self.directory))
        self.assertEqual([], our_threads())
        self.assertEqual(before, reactor.getDelayedCalls())

    @inlineCallbacks
    def test_restarted_service_keeps_its_keys_and_member_id(self) -> Any:
        etcd = yield self.started()
        yield put(etcd, b"a", b"first")
        member_id, first = etcd.member.identity.id, etcd.ready
        yield etcd.stopService()
        self.assert_nothing_left()
        with self.assertRaisesRegex(AssertionError, "not running"):
            etcd.member  # noqa: B018
        self.assertEqual([], etcd.client_ports)
        etcd.startService()
        self.assertIsNot(first, etcd.ready)
        yield etcd.ready
        self.assertEqual(member_id, etcd.member.identity.id)
        [record], _ = etcd.member.store.range(b"a", None)
        self.assertIn(b"first", record)
        self.assertEqual(1, len(etcd.client_ports))

    @inlineCallbacks
    def test_start_during_shutdown_waits_for_the_shutdown_and_is_cancelled_by_another_stop(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started(on_fatal=failures.append)
        for number in range(3):
            yield put(etcd, b"k%d" % number)
            stopping = [etcd.stopService()]
            etcd.startService()
            cancelled_start = self.assertFailure(etcd.ready, StoppedError)
            stopping.append(etcd.stopService())
            yield cancelled_start
            self.assertFalse(etcd.running)
            etcd.startService()
            yield etcd.ready
            yield gatherResults(stopping)
        self.assertEqual(3, etcd.member.store.count(b"k", b"l"))
        self.assertEqual([], failures)
        yield etcd.stopService()
        self.assert_nothing_left()

    @inlineCallbacks
    def test_restart_restores_leases_and_logs_keys_whose_lease_is_missing(self) -> Any:
        etcd = yield self.started()
        for lease_id in (-7, 8):
            yield propose(etcd, "lease_grant", LeaseGrantRequest(ID=lease_id, TTL=60))
            yield propose(etcd, "put", PutRequest(key=b"k%d" % lease_id, lease=lease_id))
        etcd.member.pending.delete(LEASE, (8).to_bytes(8, "big"))  # no log entry can do this
        yield etcd.stopService()
        with capturedLogs() as logs:
            etcd.startService()
            yield etcd.ready
        lessor = etcd.member.leases.lessor
        self.assertEqual(({b"k-7": -7}, 1), (dict(lessor.lease_of), len(lessor)))
        left, ttl = etcd.member.leases.time_to_live(-7)
        self.assertEqual((True, 60), (59 <= left <= 61, ttl))
        errors = [formatEvent(event) for event in logs if event["log_level"] == LogLevel.error]
        self.assertEqual(
            [
                "1 keys have a lease that does not exist, such as 8; "
                "they are kept without a lease and will not expire"
            ],
            errors,
        )

    @inlineCallbacks
    def test_member_uses_a_monotonic_clock_without_patching_the_reactor(self) -> Any:
        seconds = reactor.seconds
        etcd = yield self.started()
        before = time.monotonic()
        self.assertTrue(before <= etcd.member.clock.seconds() <= time.monotonic())
        self.assertIs(seconds, reactor.seconds)

    @inlineCallbacks
    def test_two_members_in_one_process_have_separate_data_and_ports(self) -> Any:
        parent = MultiService()
        parent.startService()
        one = self.build()
        two = self.build(directory=os.path.join(self.directory, "two"), name="two")
        for etcd in (one, two):
            etcd.setServiceParent(parent)
            yield etcd.ready
        yield put(one, b"a")
        self.assertEqual(2, one.member.store.revision)
        self.assertEqual(1, two.member.store.revision)
        self.assertNotEqual(one.client_ports[0].getHost().port, two.client_ports[0].getHost().port)
        yield parent.stopService()
        self.assert_nothing_left()

    @inlineCallbacks
    def test_fifty_restarts_leak_no_descriptors_threads_or_timers(self) -> Any:
        pair = []
        for name in ("one", "two"):
            # A restart reuses its ports, and another process can take an ephemeral one in between.
            client, peer = ((f"http://127.0.0.1:{port}",) for port in free_ports(2))
            config = config_of(os.path.join(self.directory, name), name=name)
            config = dataclasses.replace(config, listen_client_urls=client, listen_peer_urls=peer)
            pair.append(EtcdService(config, reactor))
        self.services += pair
        left = set()
        for cycle in range(50):
            for etcd in pair:
                etcd.startService()
            for etcd in pair:
                yield etcd.ready
            for etcd in pair:  # once both listen: a connection may get any port that is free
                yield put(etcd, b"life", b"%d" % cycle)
            for etcd in pair:
                yield etcd.stopService()
            self.assert_nothing_left()
            calls = len(reactor.getDelayedCalls())
            left.add((len(os.listdir("/proc/self/fd")), threading.active_count(), calls))
        self.assertEqual(1, len(left), left)

    test_fifty_restarts_leak_no_descriptors_threads_or_timers.timeout = 60  # type: ignore[attr-defined]

    @inlineCallbacks
    def test_standalone_member_calls_sched_yield_but_an_embedded_one_does_not(self) -> Any:
        for standalone in (False, True):
            self.patch(yielding, "is_standalone_process", standalone)
            etcd = yield self.started()
            turn = etcd.client_ports[0].factory.turn
            with mock.patch("os.sched_yield") as sched_yield:
                turn._yield_cpu()
            self.assertEqual(standalone, sched_yield.called)
            yield etcd.stopService()

    @inlineCallbacks
    def test_restart_during_startup_fails_the_first_ready_deferred_and_then_serves(self) -> Any:
        failures: list[Failure] = []
        etcd = self.build("--fsync-in=thread", on_fatal=failures.append)
        etcd.startService()
        cancelled = self.assertFailure(etcd.ready, StoppedError)
        stopped = etcd.stopService()
        etcd.startService()
        yield gatherResults([cancelled, stopped, etcd.ready])
        yield etcd.client.put(b"a", b"1")
        self.assertEqual((1, []), (len(etcd.client_ports), failures))

    @inlineCallbacks
    def test_stop_cancels_a_start_that_waits_for_a_peer_lock_or_endpoint(self) -> Any:
        peers = "--initial-cluster=one=http://localhost:2380,b=http://127.0.0.1:1,c=http://127.0.0.1:2"
        for owner, name, flags in (
            (service.HTTPClient, "_request_without_timeout", (peers, "--initial-cluster-state=existing")),
            (clientports.ClientPorts, "listen_on_endpoints", ()),
            (service, "deferLater", ()),
        ):
            if name == "deferLater":
                yield self.started()
            waits: DeferredQueue[Any] = DeferredQueue()

            async def wait(*_: Any, waits: Any = waits) -> None:
                reactor.callLater(0, waits.put, None)
                await Deferred(lambda cancelled: cancelled.errback(HTTPRequestError()))

            with mock.patch.object(owner, name, wait):
                etcd = self.build(*flags, on_fatal=self.fail)
                for _ in range(2):
                    etcd.startService()
                    yield waits.get()
                    ready = etcd.ready
                    self.assertNoResult(ready)
                    stopped = etcd.stopService()
                    self.failureResultOf(ready, StoppedError)
                yield stopped
            self.assertEqual([], etcd.client_ports)

    @inlineCallbacks
    def test_stop_before_ready_fails_ready_with_stopped_error(self) -> Any:
        etcd = self.build("--fsync-in=thread")
        etcd.startService()
        ready = etcd.ready
        stopped = etcd.stopService()
        yield self.assertFailure(ready, StoppedError)
        yield stopped
        self.assert_nothing_left()
        etcd.startService()
        yield etcd.ready

    @inlineCallbacks
    def test_starting_a_running_service_does_nothing(self) -> Any:
        """While the service is stopped, `client` raises an error that says what to wait for."""
        etcd = yield self.started()
        etcd.startService()
        yield etcd.client.put(b"a", b"1")
        yield etcd.stopService()
        self.assertRaisesRegex(StoppedError, "wait for", getattr, etcd, "client")
        etcd.startService()
        yield etcd.ready
        found = yield etcd.client.get(b"a")
        self.assertEqual(b"1", found.value)

    def test_custom_http_endpoint_with_an_invalid_or_built_in_name_is_refused(self) -> None:
        for name in (b"/notes", b"a/b", "notes", b""):
            self.assertRaisesRegex(ValueError, "one path segment", self.build, pages={name: Resource()})
        self.assertRaisesRegex(
            MemberError, "'health' is built in", self.build(pages={b"health": Resource()}).startService
        )

    @inlineCallbacks
    def test_stopping_a_stopped_service_does_nothing(self) -> Any:
        etcd = yield self.started()
        yield etcd.stopService()
        yield etcd.stopService()

    @inlineCallbacks
    def test_stop_closes_idle_http_connections_without_delay(self) -> Any:
        etcd = yield self.started()
        port = etcd.client_ports[0].getHost().port
        pool = HTTPConnectionPool(reactor)
        response = yield Agent(reactor, pool=pool).request(b"GET", b"http://127.0.0.1:%d/health" % port)
        body = yield readBody(response)
        self.assertEqual(b'{"health":"true","reason":""}', body)
        began = reactor.seconds()
        yield etcd.stopService()
        self.assertLess(reactor.seconds() - began, 1.0)
        self.assertEqual({}, etcd._client_listeners.sites[0].protocols)
        yield pool.closeCachedConnections()
        yield deferLater(reactor, 0.01)

    @inlineCallbacks
    def test_custom_grpc_methods_and_http_endpoints_are_served_on_the_client_port(self) -> Any:

        class Echo(Resource):
            isLeaf = True

            def render_POST(self, request: Any) -> bytes:
                content: bytes = request.content.read()
                return content + b" " + b",".join(request.args.get(b"a", []))

        hello = unary(RangeRequest.FromString, lambda request, call: RangeRequest(key=request.key.upper()))
        extensions = {"methods": {b"/my.Greeter/Hello": hello}, "pages": {b"echo": Echo()}}
        etcd = yield self.started("--advertise-client-urls=http://127.0.0.1:0", **extensions)
        [port] = etcd.client_ports
        url = b"http://127.0.0.1:%d" % port.getHost().port
        pool = HTTPConnectionPool(reactor, persistent=False)
        agent = Agent(reactor, pool=pool)
        long = b"x" * 100_000
        response = yield agent.request(
            b"POST", url + b"/echo/x?a=1", bodyProducer=FileBodyProducer(BytesIO(long))
        )
        self.assertEqual(long + b" 1", (yield readBody(response)))
        response = yield agent.request(b"GET", url + b"/health")
        self.assertEqual(200, response.code)
        yield readBody(response)
        channel = grpc.insecure_channel(f"127.0.0.1:{port.getHost().port}")
        for path, expected in (
            ("/my.Greeter/Hello", RangeRequest(key=b"ADA")),
            ("/etcdserverpb.KV/Range", RangeResponse()),
        ):
            call = channel.unary_unary(path, RangeRequest.SerializeToString, type(expected).FromString)
            response = yield deferToThread(call, RangeRequest(key=b"ada"), timeout=10.0)
            if path != "/my.Greeter/Hello":
                response.ClearField("header")
            self.assertEqual(expected, response)
        yield deferToThread(channel.close)

    @inlineCallbacks
    def test_service_listens_on_endpoint_strings_and_names_an_invalid_one(self) -> Any:
        path = socket_path(self)
        etcd = yield self.started(endpoints=["tcp:0:interface=127.0.0.1", f"unix:{path}"])
        _, port, _ = etcd.client_ports
        channel = grpc.insecure_channel(f"127.0.0.1:{port.getHost().port}")
        call = channel.unary_unary(
            "/etcdserverpb.KV/Put", PutRequest.SerializeToString, PutResponse.FromString
        )
        response = yield deferToThread(call, PutRequest(key=b"a"), timeout=10.0)
        self.assertEqual(2, response.header.revision)
        yield deferToThread(channel.close)
        self.assertTrue(os.path.exists(path))
        yield etcd.stopService()
        other = self.build(endpoints=["elsewhere:1"])
        other.startService()
        failed = yield self.assertFailure(other.ready, MemberError)
        self.assertIn("cannot listen on elsewhere:1: ", str(failed))

    @inlineCallbacks
    def test_metrics_urls_serve_health_before_ready_and_no_grpc_methods(self) -> Any:
        flags = ("--initial-cluster=one=http://localhost:2380,two=http://127.0.0.1:1", "--auto-tls")
        config = dataclasses.replace(
            config_of(self.directory, *flags),
            listen_metrics_urls=("http://127.0.0.1:0", "https://127.0.0.1:0"),
        )
        etcd = EtcdService(config, reactor)
        self.services.append(etcd)
        etcd.startService()
        while etcd._client_listeners is None:
            yield deferLater(reactor, 0.01)
        plain, secure = (port.getHost().port for port in etcd._client_listeners.metrics)
        response = yield Agent(reactor).request(b"GET", b"http://127.0.0.1:%d/health" % plain)
        body = yield readBody(response)
        self.assertEqual(
            (503, b'{"health":"false","reason":"RAFT NO LEADER"}'), (response.code, body.strip())
        )
        self.assertEqual((False, []), (etcd.ready.called, etcd.client_ports))
        self.assertEqual([], list(etcd._client_listeners.metrics_factory.methods))
        client = HalfCloser(b"GET /metrics HTTP/1.1\r\n\r\n")
        yield connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", secure), client)
        received = yield client.closed
        self.assertNotIn(b"etcd_", received)
        ready = etcd.ready
        yield etcd.stopService()
        yield self.assertFailure(ready, StoppedError)
        self.assertEqual([], etcd._client_listeners.metrics)

    @inlineCallbacks
    def test_stop_closes_connections_that_are_still_in_the_tls_handshake(self) -> Any:
        etcd = EtcdService(config_of(self.directory, "--auto-tls", scheme="https"), reactor)
        self.services.append(etcd)
        etcd.startService()
        yield etcd.ready
        client = HalfCloser(b"")
        port = etcd.client_ports[0].getHost().port
        yield connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", port), client)
        while not etcd._client_listeners.factory.sniffing_connections:
            yield deferLater(reactor, 0)
        yield etcd.stopService()
        yield client.closed
        self.assertEqual({}, etcd._client_listeners.factory.sniffing_connections)

    @inlineCallbacks
    def test_stop_does_not_wait_for_an_idle_tls_client_to_close(self) -> Any:
        self.patch(clientports, "request_timeout_seconds", lambda _: 1e6)  # the grace period for calls
        etcd = EtcdService(config_of(self.directory, "--auto-tls", scheme="https"), reactor)
        self.services.append(etcd)
        etcd.startService()
        yield etcd.ready
        port = etcd.client_ports[0].getHost().port

        def connect_and_request() -> ssl.SSLSocket:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            client = context.wrap_socket(socket.create_connection(("127.0.0.1", port)))
            client.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            self.assertIn(b" 200 OK", client.recv(1000))
            return client

        client = yield deferToThread(connect_and_request)
        self.addCleanup(client.close)
        yield etcd.stopService()

    @inlineCallbacks
    def test_half_closed_http_client_still_receives_its_response(self) -> Any:
        etcd = yield self.started()
        port = etcd.client_ports[0].getHost().port
        for path in (b"/version", b"/health"):
            client = HalfCloser(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path)
            yield connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", port), client)
            response = yield client.closed
            self.assertTrue(response.startswith(b"HTTP/1.1 200 OK\r\n") and response.endswith(b"}"), response)

    @inlineCallbacks
    def test_connection_limit_is_the_descriptor_limit_minus_a_reserve(self) -> Any:
        for files_max, connections_max in ((151, 1), (1024, 874), (resource.RLIM_INFINITY, None)):
            self.patch(
                clientports.resource, "getrlimit", lambda _, files_max=files_max: (files_max, files_max)
            )
            etcd = yield self.started()
            self.assertEqual(connections_max, etcd._client_listeners.factory.connections_max)
            yield etcd.stopService()

    @inlineCallbacks
    def test_interrupted_compaction_resumes_after_a_restart(self) -> Any:
        etcd = yield self.started("--compaction-batch-limit=1", "--compaction-sleep-interval=1h")
        for number in range(5):
            yield put(etcd, b"a", b"%d" % number)
        request, waiting = CompactionRequest(revision=5), DeferredClient()
        etcd.member.propose("compaction", request.SerializeToString(), request, waiting)
        yield waiting.response
        yield etcd.stopService()
        etcd = yield self.started()
        yield etcd.member.compactions.when_idle()
        self.assertIsNone(etcd.member.store.unfinished_compaction)
        self.assertEqual(5, etcd.member.store.compact_revision)

    @inlineCallbacks
    def test_old_wal_segments_and_snapshots_are_purged_without_losing_keys(self) -> Any:
        flags = ("--snapshot-count=20", "--max-wals=1", "--max-snapshots=2")
        etcd = yield self.started(*flags)
        for number in range(100):
            yield put(etcd, b"k%d" % number, bytes(20_000))
        yield etcd.stopService()
        wal, snap = (os.path.join(self.directory, "member", name) for name in ("wal", "snap"))
        segments = [name for name in os.listdir(wal) if name.endswith(".wal")]
        self.assertGreater(len(segments), 4)
        self.assertGreater(len([name for name in os.listdir(snap) if name.endswith(".snap")]), 3)
        with capturedLogs() as events:
            etcd = yield self.started(*flags)
        self.assertEqual(100, etcd.member.store.count(b"k", b"l"))
        self.assertGreater(etcd.member.node.raft.status().applied, 100)
        yield deferLater(reactor, 0.05)  # the first purge
        formats = [str(event["log_format"]) for event in events if event["log_level"] >= LogLevel.warn]
        self.assertEqual([], [text for text in formats if not text.startswith("slow fdatasync")])
        yield etcd.stopService()
        left = [name for name in os.listdir(wal) if name.endswith(".wal")]
        self.assertLess(len(left), len(segments) - 2)
        self.assertLess(len([name for name in os.listdir(snap) if name.endswith(".snap")]), 5)

    @inlineCallbacks
    def test_memory_backend_takes_no_snapshots_and_replays_the_whole_wal(self) -> Any:
        flags = ("--snapshot-count=5", "--backend=memory")
        etcd = yield self.started(*flags)
        for number in range(30):
            yield put(etcd, b"k%d" % number)
        yield etcd.stopService()
        self.assertEqual([], os.listdir(os.path.join(self.directory, "member", "snap")))
        etcd = yield self.started(*flags)
        self.assertEqual(30, etcd.member.store.count(b"k", b"l"))

    @inlineCallbacks
    def test_full_disk_stops_the_member_names_the_segment_and_loses_no_data(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started("--fsync-in=reactor", on_fatal=failures.append)
        yield put(etcd, b"a")

        def full(descriptor: int, data: bytes, offset: int) -> int:
            raise OSError(28, "No space left on device")

        with capturedLogs() as events, mock.patch("os.pwrite", full):
            yield self.assertFailure(put(etcd, b"b"), RuntimeError)
            yield deferLater(reactor, 0)
        segment = Path(self.directory, "member/wal/0000000000000000-0000000000000000.wal").absolute()
        sentence = f"[Errno 28] No space left on device: '{segment}'"
        self.assertEqual([sentence], [failure.getErrorMessage() for failure in failures])
        [logged] = [event for event in events if event["log_level"] == LogLevel.critical]
        self.assertEqual(f"stopping the member: {sentence}", formatEvent(logged))
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual((1, 0), (etcd.member.store.count(b"a", None), etcd.member.store.count(b"b", None)))

    @inlineCallbacks
    def test_client_port_in_use_fails_the_start_and_names_the_address(self) -> Any:
        etcd = yield self.started()
        taken = etcd.client_ports[0].getHost().port
        failures: list[Failure] = []
        other = self.build(directory=os.path.join(self.directory, "two"), on_fatal=failures.append)
        other._config = dataclasses.replace(other._config, listen_client_urls=(f"http://127.0.0.1:{taken}",))
        other.startService()
        error = yield self.assertFailure(other.ready, MemberError)
        self.assertRegex(str(error), f"cannot listen on 127.0.0.1:{taken}: .*in use")
        self.assertEqual(1, len(failures))

    async def test_every_waiter_of_ready_gets_the_startup_error(self) -> None:
        """This includes an error that ``startService`` raises."""
        taken = (await self.started()).client_ports[0].getHost().port
        for field in ("listen_client_urls", "listen_peer_urls"):
            config = config_of(os.path.join(self.directory, field))
            etcd = EtcdService(
                dataclasses.replace(config, **{field: (f"http://127.0.0.1:{taken}",)}), reactor
            )
            self.services.append(etcd)
            early = [self.assertFailure(etcd.ready, MemberError) for _ in range(2)]
            with contextlib.suppress(MemberError):
                etcd.startService()
            await gatherResults([*early, self.assertFailure(etcd.ready, MemberError)])

    async def test_failed_member_gives_the_cause_to_calls_watches_mirrors_leases_and_locks(self) -> None:
        etcd = await self.started("--fsync-in=reactor")
        client = etcd.client.prefixed("app/")
        held, mirror = await client.lock("L").acquire(), client.mirror("a")
        await mirror.synced
        waiting = [client.watch("a").next(), mirror.ended, client.lock("L").acquire()]
        waiting.append(Deferred.fromCoroutine(held.lease.during(Deferred())))
        await deferLater(reactor, 0.01)
        with mock.patch("os.pwrite", side_effect=OSError(28, "No space left on device")):
            await DeferredList([put := client.put("a", ""), fast_put := etcd.client.put("a", "")])
        waiting += [put, fast_put, client.get("a"), client.watch("a").next(), etcd.client_of("new").get("a")]
        for one in waiting:
            self.assertIn("No space left", str(await self.assertFailure(one, EtcdError)))
        self.assertTrue(held.is_lost)

    async def test_timeout_that_stops_a_member_is_logged_as_a_bug_not_as_a_disk_error(self) -> None:
        (await self.started()).member.failed(Failure(CallTimeoutError()))
        self.assertEqual(1, len(self.flushLoggedErrors(CallTimeoutError)))

    async def test_in_process_watch_is_not_created_without_a_leader(self) -> None:
        etcd = await self.started()
        with mock.patch.object(etcd.member, "require_leader", side_effect=NoLeaderError):
            begun = etcd.client.watch("a").begun
            self.assertNoResult(begun)
        await begun

    async def test_member_keeps_its_files_and_socket_when_the_working_directory_changes(self) -> None:
        home = self.enterContext(TemporaryDirectory())
        self.enterContext(contextlib.chdir(home))
        config = config_of("data", "--snapshot-count=2", "--backup-to=backups", "--audit-log=audit")
        etcd = EtcdService(dataclasses.replace(config, listen_client_urls=("unix://socket:1",)), reactor)
        self.services.append(etcd)
        os.mkdir("elsewhere")
        for revisions in (range(2, 7), range(7, 12)):
            etcd.startService()
            os.chdir(os.path.join(home, "elsewhere"))
            await etcd.ready
            self.assertEqual(list(revisions), [await etcd.client.put("a", "") for _ in revisions])
            await etcd.stopService()
        # A stop does not wait for an upload, which would race with the removal of the directory.
        for thread in threading.enumerate():
            if thread.name == "twistedetcd detached":
                thread.join()
        self.assertEqual([], os.listdir())
        self.assertNotIn("socket:1", os.listdir(home))

    @inlineCallbacks
    def test_unexpectedly_closed_listening_socket_stops_the_member(self) -> Any:
        """The application is told which kind of listener it was."""
        self.patch(listener_watch, "POLL_INTERVAL_SECONDS", 0.01)
        for kind, ports in {
            "client": lambda etcd: etcd.client_ports,
            "metrics": lambda etcd: etcd._client_listeners.metrics,
            "peer": lambda etcd: etcd.member.clustering.peers._transport.listening_ports,
        }.items():
            failed: Deferred[Any] = Deferred()
            etcd = yield self.started("--listen-metrics-urls=http://127.0.0.1:0", on_fatal=failed.errback)
            [port] = ports(etcd)
            reactor.removeReader(port)
            port.connectionLost(Failure(OSError()))  # as the reactor does after an error
            error = yield self.assertFailure(failed, MemberError)
            self.assertIn(f"a {kind} listener was closed", str(error))
            yield self.assertFailure(etcd.client.put("k", "v"), StoppedError)
            yield etcd.stopService()

    @inlineCallbacks
    def test_member_keeps_running_when_the_embedding_application_closes_a_client_port(self) -> Any:
        """The member continues, and serves its in-process client."""
        self.patch(listener_watch, "POLL_INTERVAL_SECONDS", 0.01)
        failures: list[Failure] = []
        etcd = yield self.started(on_fatal=failures.append)
        yield etcd.client_ports[0].stopListening()
        yield deferLater(reactor, 3 * listener_watch.POLL_INTERVAL_SECONDS)
        self.assertEqual([], failures)
        yield etcd.client.put("k", "v")

    @inlineCallbacks
    def test_wal_failure_is_reported_once_and_the_service_still_stops_cleanly(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started("--fsync-in=reactor", on_fatal=failures.append)

        def full(state: Any, entries: Any) -> Any:
            raise OSError(28, "No space left on device")

        etcd.member.node.wal.save = full
        with capturedLogs() as events:
            yield self.assertFailure(put(etcd, b"a"), RuntimeError)
            yield deferLater(reactor, 0)
        [failure] = failures
        failure.trap(OSError)
        [logged] = [event for event in events if event["log_level"] == LogLevel.critical]
        self.assertIn("No space left", str(logged["reason"]))
        yield etcd.stopService()
        self.assert_nothing_left()


class FsyncTests(ServiceCase):
    """The thread that syncs the WAL affects only performance."""

    @inlineCallbacks
    def _check_puts_are_in_wal(self, *flags: str) -> Any:
        etcd = yield self.started(*flags)
        for number in range(3):
            yield put(etcd, b"k%d" % number)
        left = os.path.join(self.directory, "crashed")
        shutil.copytree(os.path.join(self.directory, "member", "wal"), os.path.join(left, "member", "wal"))
        again = yield self.started("--backend=memory", directory=left)
        self.assertEqual(3, again.member.store.count(b"k", b"l"))

    def test_acknowledged_puts_are_in_the_wal_with_fsync_in_reactor(self) -> Any:
        return self._check_puts_are_in_wal("--fsync-in=reactor")

    def test_acknowledged_puts_are_in_the_wal_with_fsync_in_thread(self) -> Any:
        return self._check_puts_are_in_wal("--fsync-in=thread")

    def test_acknowledged_puts_are_in_the_wal_with_fsync_in_auto(self) -> Any:
        return self._check_puts_are_in_wal("--fsync-in=auto")

    @inlineCallbacks
    def test_put_is_not_acknowledged_while_the_wal_save_waits_on_a_chained_deferred(self) -> Any:
        """A WAL save whose Deferred has fired but waits for another, as in a rotation, is not complete."""
        etcd = yield self.started("--fsync-in=reactor")
        wal, durable, saving = etcd.member.node.wal, Deferred(), Deferred()
        save = wal.save

        def chained(state: Any, entries: Any) -> Any:
            wal.save = save
            reactor.callLater(0, saving.callback, None)
            return save(state, entries).addCallback(lambda _: durable)

        wal.save = chained
        response = put(etcd, b"a")
        yield saving
        self.assertNoResult(response)
        durable.callback(None)
        yield response

    def test_acknowledged_puts_are_in_the_wal_with_unsafe_no_fsync(self) -> Any:
        return self._check_puts_are_in_wal("--unsafe-no-fsync")

    @inlineCallbacks
    def test_fsync_in_auto_uses_a_thread_if_the_disk_is_slow_or_busy(self) -> Any:
        thread, here = "a thread, while the disk is slow", "the reactor, unless the disk is busy"
        for seconds, place in ((0.0008, thread), (0.0006, here)):
            self.patch(disk, "measure_median_fsync_seconds", lambda *_, seconds=seconds: seconds)
            with capturedLogs() as events:
                etcd = yield self.started()
            [event] = [event for event in events if "place" in event]
            self.assertEqual((place, round(seconds * 1000, 3)), (event["place"], event["milliseconds"]))
            wal: Any = etcd.member.node.wal
            worker = etcd._child_services.getServiceNamed("worker")
            for running in (0, 1):
                with mock.patch.object(worker, "in_flight", running):
                    self.assertEqual(
                        place == thread or running > 0, wal._choose_fsync_thread_runner() is not None
                    )
            yield etcd.stopService()

    @inlineCallbacks
    def test_slow_fsync_is_logged_and_does_not_change_an_explicit_fsync_mode(self) -> Any:
        for place in ("reactor", "thread"):
            etcd = yield self.started(f"--fsync-in={place}")
            times = iter(range(0, 1000, 2))
            wal: Any = etcd.member.node.wal
            self.assertEqual(time.monotonic, wal._monotonic_clock)
            wal._monotonic_clock = lambda times=times: float(next(times))
            with capturedLogs() as events:
                yield put(etcd, b"a")
            [event] = [event for event in events if event.get("etcd_message") == "slow fdatasync"]
            self.assertEqual(("2s", "1s"), (event["took"], event["expected_duration"]))
            wal._monotonic_clock = lambda: 1e9
            self.assertEqual(place == "thread", wal._choose_fsync_thread_runner() is not None)
            yield etcd.stopService()

    @inlineCallbacks
    def test_fsync_latency_is_not_measured_if_the_fsync_mode_is_explicit(self) -> Any:
        self.patch(disk, "measure_median_fsync_seconds", lambda *_: self.fail("measured"))
        for flag in ("--fsync-in=reactor", "--fsync-in=thread", "--unsafe-no-fsync"):
            etcd = yield self.started(flag)
            self.assertEqual(
                flag == "--fsync-in=thread", etcd.member.node.wal._run_in_fsync_thread is not None
            )
            yield etcd.stopService()


class ClientTests(ServiceCase):
    """The client of an application that embeds a member."""

    @inlineCallbacks
    def test_in_process_client_has_its_users_permissions_without_a_password(self) -> Any:
        etcd = yield self.started()
        yield etcd.client.put(b"greeting", b"hello")
        record = yield etcd.client.get(b"greeting")
        self.assertEqual(b"hello", record.value)
        call = etcd.client.channel.call
        yield call("/etcdserverpb.Auth/RoleAdd", AuthRoleAddRequest(name="root"))
        for name in ("root", "ann"):
            yield call("/etcdserverpb.Auth/UserAdd", AuthUserAddRequest(name=name, password="x"))
        yield call("/etcdserverpb.Auth/UserGrantRole", AuthUserGrantRoleRequest(user="root", role="root"))
        yield call("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest())
        yield etcd.client.put(b"greeting", b"hello, root")
        yield self.assertFailure(etcd.client_of("ann").get(b"greeting"), PermissionDeniedError)


class UnixSocketTests(ServiceCase):
    """A member that serves clients only on a Unix socket."""

    @inlineCallbacks
    def test_unix_socket_serves_both_http_and_grpc(self) -> Any:
        path = socket_path(self)
        etcd = self.build(f"--listen-metrics-urls=unix://{path}.m")
        self.patch(etcd, "_config", dataclasses.replace(etcd._config, listen_client_urls=(f"unix://{path}",)))
        etcd.startService()
        yield etcd.ready
        for place, page in ((path, b"/health"), (path, b"/version"), (f"{path}.m", b"/metrics")):
            response = yield deferToThread(get_over_unix_socket, place, page)
            self.assertTrue(response.startswith(b"HTTP/1.1 200 OK"), response)
        with grpc.insecure_channel(f"unix:{path}") as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", PutRequest.SerializeToString)
            yield deferToThread(put, PutRequest(key=b"a"))
        self.assertEqual(1, etcd.member.store.count(b"a", None))
        yield etcd.stopService()  # before the sockets' directory is removed


def get_over_unix_socket(path: str, page: bytes) -> bytes:
    """Send an HTTP GET over a Unix socket, and return the raw response."""
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(10)
        client.connect(path)
        client.sendall(b"GET %b HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n" % page)
        return b"".join(iter(lambda: client.recv(65536), b""))


class DefragmentationTests(ServiceCase):
    """The store is copied into a new backend while the member keeps serving."""

    def store_files(self) -> list[str]:
        """Return the names in the snapshot directory, except for snapshots."""
        return sorted(
            name for name in os.listdir(os.path.join(self.directory, "member", "snap")) if "snap" not in name
        )

    @inlineCallbacks
    def test_defragmentation_shrinks_the_store_and_keeps_concurrent_writes(self) -> Any:
        etcd = yield self.started()
        for _ in range(200):
            yield put(etcd, b"k", b"v" * 50_000)
        yield propose(etcd, "compaction", CompactionRequest(revision=200))
        yield etcd.member.compactions.when_idle()
        yield etcd.member.wait_for_backend_commit()
        before = etcd.member.pending.size_bytes()
        for _ in range(2):
            defragmenting = etcd.member.defragmentation.run()
            both = etcd.member.defragmentation.run()
            for number in range(50):
                yield put(etcd, b"during", b"%d" % number * 1000)
            yield defragmenting
            yield both
            self.assertLess(etcd.member.pending.size_bytes(), before // 4)
            yield put(etcd, b"after")
            hashed = yield etcd.member.hash(0)
            yield etcd.stopService()
            self.assertEqual(["backend", "db", "db-lock"], self.store_files())
            etcd = yield self.started()
            again = yield etcd.member.hash(0)
            self.assertEqual(hashed, again)
        self.assertEqual(3, etcd.member.store.count(b"a", b"z"))

    @inlineCallbacks
    def test_defragmentation_waits_for_a_running_compaction(self) -> Any:
        etcd = yield self.started("--compaction-sleep-interval=200ms")
        for _ in range(60):
            yield put(etcd, b"k", b"v" * 50_000)
        yield propose(etcd, "compaction", CompactionRequest(revision=60))
        yield etcd.member.defragmentation.run()
        self.assertLess(etcd.member.pending.size_bytes(), 1_000_000)

    @inlineCallbacks
    def test_limited_address_space_lowers_the_quota_and_allows_defragmentation(self) -> Any:
        with mock.patch("twistedetcd.backends.lmdb._address_space_bytes_per_map", return_value=400 << 20):
            etcd = yield self.started()
            yield etcd.member.defragmentation.run()
        self.assertEqual(300 << 20, etcd.member.quota.bytes_max)

    @inlineCallbacks
    def test_startup_defragments_only_if_it_frees_more_than_the_threshold(self) -> Any:
        etcd = yield self.started()
        for _ in range(60):
            yield put(etcd, b"k", b"v" * 50_000)
        yield etcd.member.wait_for_backend_commit()  # otherwise the compacted revisions never reach the disk
        yield propose(etcd, "compaction", CompactionRequest(revision=60))
        yield etcd.member.compactions.when_idle()
        yield etcd.stopService()
        for threshold, is_small in ((100, False), (1, True)):
            etcd = yield self.started(f"--bootstrap-defrag-threshold-megabytes={threshold}")
            self.assertEqual(1, etcd.member.store.count(b"a", b"z"))
            yield etcd.stopService()
            self.assertEqual(is_small, os.path.getsize(f"{self.directory}/member/snap/db") < 1_000_000)

    @inlineCallbacks
    def test_copy_left_by_an_interrupted_defragmentation_is_discarded(self) -> Any:
        etcd = yield self.started()
        yield put(etcd, b"a")
        stopping = etcd.member.defragmentation.run()
        yield etcd.stopService()
        yield self.assertFailure(stopping, StoppedError)
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        left = os.path.join(self.directory, "member", "snap", "store-1")
        os.mkdir(left)
        backend = open_backend("lmdb", left)
        backend.write({b"key": {b"no revision": b""}})
        backend.close()
        etcd = yield self.started()
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        yield etcd.member.defragmentation.run()
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual(1, etcd.member.store.count(b"a", b"z"))

    @inlineCallbacks
    def test_failed_defragmentation_leaves_the_member_serving_from_the_old_store(self) -> Any:
        etcd = yield self.started()
        yield put(etcd, b"a")
        self.patch(
            ReplacementStore, "make_active", mock.Mock(side_effect=OSError(28, "No space left on device"))
        )
        yield self.assertFailure(etcd.member.defragmentation.run(), OSError)
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        yield put(etcd, b"b")
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual(2, etcd.member.store.count(b"a", b"z"))

    @inlineCallbacks
    def test_defragmentation_aborts_rather_than_use_disk_space_reserved_for_the_wal(self) -> Any:
        """Defragmentation ends if space is short before or during the copy; the member continues."""
        etcd = yield self.started()
        for free in ([1000], [1 << 40, 1000]):
            with mock.patch.object(LocalFiles, "free_space", side_effect=free):
                error = yield self.assertFailure(etcd.member.defragmentation.run(), MemberError)
            self.assertIn("not enough free space", str(error))
            self.assertEqual(["backend", "db", "db-lock"], self.store_files())
            yield put(etcd, b"a")
        yield etcd.member.defragmentation.run()

    @inlineCallbacks
    def test_a_small_store_is_defragmented_on_a_nearly_full_disk(self) -> Any:
        """That is how an operator regains the space after deleting keys."""
        etcd = yield self.started()
        store = Path(self.directory, "member", "snap", "db")
        inode = store.stat().st_ino
        with mock.patch.object(LocalFiles, "free_space", return_value=1_000_000):
            yield etcd.member.defragmentation.run()
        self.assertNotEqual(inode, store.stat().st_ino)

    @inlineCallbacks
    def test_member_stops_if_defragmentation_cannot_tell_which_store_file_is_active(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started(on_fatal=failures.append)
        yield put(etcd, b"a")
        self.patch(ReplacementStore, "make_active", mock.Mock(side_effect=StoreInDoubtError("which one")))
        yield self.assertFailure(etcd.member.defragmentation.run(), StoreInDoubtError)
        self.assertEqual(["which one"], [failure.getErrorMessage() for failure in failures])
        yield etcd.stopService()


class ProbeTests(SynchronousTestCase):
    """Measuring fsync latency."""

    def test_fsync_probe_returns_the_median_latency_and_leaves_no_file(self) -> None:
        directory = self.mktemp()
        os.mkdir(directory)
        steps = iter([0.0, 9.0, 10.0, 10.003, 20.0, 20.001, 30.0, 30.002, 40.0, 40.004])
        files = LocalFiles()
        syncs: list[str] = []

        def opened(path: str, create: bool = False) -> Any:
            file = LocalFiles.open(files, path, create)
            sync = file.sync
            file.sync = lambda: (syncs.append(path), sync())  # type: ignore[method-assign]
            return file

        files.open = opened  # type: ignore[method-assign]
        self.assertAlmostEqual(0.003, measure_median_fsync_seconds(files, directory, lambda: next(steps)))
        self.assertEqual(FSYNC_SAMPLE_COUNT, len(syncs))
        self.assertEqual([], os.listdir(directory))


class StartupErrorTests(ServiceCase):
    """A failed start reports its reason in one line, and leaves nothing open."""

    def assert_refused(self, pattern: str, *flags: str, **more: Any) -> None:
        """Check that the start fails, and leaves open files and threads as they were."""
        files, threads = open_files(self.directory), our_threads()
        etcd = self.build(*flags, **more)
        error = self.assertRaises(MemberError, etcd.startService)
        self.assertRegex(str(error), pattern)
        self.assertNotIn("\n", str(error))
        self.assertFalse(etcd.running)
        self.assertEqual(sorted(files), sorted(open_files(self.directory)))
        self.assertEqual(sorted(threads), sorted(our_threads()))

    @inlineCallbacks
    def run_and_stop(self, *flags: str, **more: Any) -> Any:
        """Start a member, put a key, and stop it."""
        etcd = yield self.started(*flags, **more)
        yield put(etcd, b"a")
        yield etcd.stopService()

    def test_low_file_descriptor_limit_is_refused_at_startup(self) -> None:
        self.patch(clientports.resource, "getrlimit", lambda _: (150, 4096))
        self.assert_refused(r"^file descriptor limit\[150\] .* should be set higher than 150 ")

    @inlineCallbacks
    def test_missing_backend_is_rebuilt_from_a_complete_wal(self) -> Any:
        yield self.run_and_stop()
        shutil.rmtree(os.path.join(self.directory, "member", "snap"))
        etcd = yield self.started()
        self.assertEqual(1, etcd.member.store.count(b"a", None))

    @inlineCallbacks
    def test_backend_without_a_wal_is_refused(self) -> Any:
        yield self.run_and_stop()
        shutil.rmtree(os.path.join(self.directory, "member", "wal"))
        self.assert_refused("snap holds a store, but .*wal holds no WAL")

    @inlineCallbacks
    def test_backend_of_another_member_is_refused(self) -> Any:
        yield self.run_and_stop()
        other = os.path.join(self.directory, "two")
        advertised = "http://127.0.0.1:9999"
        flags = [f"--initial-advertise-peer-urls={advertised}", f"--initial-cluster=one={advertised}"]
        yield self.run_and_stop(*flags, directory=other)
        shutil.rmtree(os.path.join(self.directory, "member", "snap"))
        shutil.copytree(os.path.join(other, "member", "snap"), os.path.join(self.directory, "member", "snap"))
        self.assert_refused("the WAL belongs to member [0-9a-f]+, which the backend does not know")

    @inlineCallbacks
    def test_wal_that_ends_before_the_applied_index_is_refused(self) -> Any:
        etcd = yield self.started()
        wal = os.path.join(self.directory, "member", "wal")
        shutil.copytree(wal, wal + ".older")
        yield put(etcd, b"a")
        yield etcd.stopService()
        shutil.rmtree(wal)
        os.rename(wal + ".older", wal)
        self.assert_refused("has applied entry .*, but the WAL ends at")

    @inlineCallbacks
    def test_unreadable_backend_record_is_reported_as_damage(self) -> Any:
        yield self.run_and_stop()
        backend = open_backend("lmdb", os.path.join(self.directory, "member", "snap"))
        backend.write({b"key": {b"no revision": b""}})
        backend.close()
        self.assert_refused("damaged")

    @inlineCallbacks
    def test_store_of_a_different_backend_is_refused(self) -> Any:
        """A store without a marker file, as the first release wrote it, is LMDB."""
        yield self.run_and_stop()
        mark = os.path.join(self.directory, "member", "snap", "backend")
        for name in ("lmdb", "lmdb", "other"):
            with open(mark, "w") as file:
                file.write(f"{name}\n")
            backend = "--backend=berkeleydb" if name == "lmdb" else "--backend=lmdb"
            self.assert_refused(f"uses the backend {name}: start the member with --backend={name}", backend)
        os.remove(mark)
        self.assert_refused("uses the backend lmdb", "--backend=berkeleydb")
        yield self.started()

    def test_unknown_backend_error_lists_the_available_backends(self) -> None:
        self.assert_refused("unknown backend 'nosql'; available: .*lmdb, memory", "--backend=nosql")
        with self.assertRaises(ConfigError):
            open_backend("nosql", self.directory)

    def test_damaged_etcd_database_is_refused_and_left_in_place(self) -> None:
        snap = os.path.join(self.directory, "member", "snap")
        os.makedirs(snap)
        with open(os.path.join(snap, "db"), "wb") as file:
            file.write(bytes(100))
        self.assert_refused("snap/db is invalid")
        self.assertEqual(["db"], os.listdir(snap))

    def test_backend_options_are_applied_and_invalid_ones_are_refused(self) -> None:
        os.mkdir(self.directory)
        backend = open_backend("lmdb:map-bytes=1048576", self.directory)
        self.assertEqual(1 << 20, backend.environment.info()["map_size"])  # type: ignore[attr-defined]
        backend.close()
        open_backend("memory:", self.directory).close()
        for spec, text in (
            ("lmdb:size=1", "--backend=lmdb has no option 'size'; available: map-bytes"),
            ("memory:map-bytes=1", "--backend=memory has no option 'map-bytes'; available: none"),
            (
                "lmdb:map-bytes=1k",
                "--backend=lmdb: map-bytes: must be a number of bytes, at least 1048576, not '1k'",
            ),
        ):
            with self.assertRaises(ConfigError) as refused:
                open_backend(spec, self.directory)
            self.assertEqual(text, str(refused.exception))

    def test_unreadable_certificate_error_names_the_file(self) -> None:
        url = "https://127.0.0.1:2379"
        flags = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--key-file=nowhere")
        etcd = EtcdService(config_of(self.directory, *flags, "--cert-file=nowhere", scheme="https"), reactor)
        with self.assertRaisesRegex(MemberError, "^cannot read /.*/nowhere: No such file or directory$"):
            etcd.startService()
        self.assert_nothing_left()

    def test_os_error_on_the_data_directory_is_included_in_the_startup_error(self) -> None:
        os.mkdir(self.directory)
        with open(os.path.join(self.directory, "member"), "w"):
            pass
        self.assert_refused("Errno.*member")

    def test_backend_that_cannot_open_its_directory_raises_backend_error(self) -> None:
        path = os.path.join(self.directory, "nowhere")
        with self.assertRaisesRegex(BackendError, "cannot open .*nowhere"):
            open_backend("lmdb", path)

    @inlineCallbacks
    def test_close_failure_is_logged_and_shutdown_continues(self) -> Any:
        """Only an error that the disk did not cause is logged with a traceback."""
        for error, faults in (
            (OSError(5, "Input/output error"), 0),
            (BackendError("[Errno 5] Input/output error"), 0),
            (ValueError("Input/output error"), 1),
        ):

            def refuse(backend: MemoryBackend, error: Exception = error) -> None:
                raise error

            self.patch(MemoryBackend, "close", refuse)
            etcd = yield self.started("--backend=memory")
            with capturedLogs() as events:
                yield etcd.stopService()
            logged = [formatEvent(event) for event in events if event["log_level"] >= LogLevel.warn]
            reason = "" if faults else ": [Errno 5] Input/output error"
            self.assertEqual([f"failed to close a resource during shutdown{reason}"], logged)
            self.assertEqual(faults, len(self.flushLoggedErrors(ValueError)))


class LockedDataDirectoryTests(ServiceCase):
    """A data directory belongs to one member at a time; the next one waits for it."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(service, "DATA_LOCK_POLL_SECONDS", 0.01)

    @inlineCallbacks
    def start_waiting(self, *flags: str, **more: Any) -> Any:
        """Start a member, and check that it logs once that it is waiting for the data directory."""
        etcd = self.build(*flags, **more)
        with capturedLogs() as events:
            etcd.startService()
            yield deferLater(reactor, 0.05)
        self.assertFalse(etcd.ready.called)
        [logged] = [text for text in map(formatEvent, events) if "still in use" in text]
        self.assertRegex(logged, "^data directory is still in use; waiting: .*/member/.* in use by ")
        return etcd

    @inlineCallbacks
    def test_waiting_member_starts_with_all_data_once_the_directory_is_unlocked(self) -> Any:
        first = yield self.started()
        for number, backend in enumerate(("lmdb", "memory", "lmdb")):
            yield put(first, b"k%d" % number)
            second = yield self.start_waiting(f"--backend={backend}")
            yield first.stopService()
            yield second.ready
            self.assertEqual(number + 1, second.member.store.count(b"k", b"l"))
            first = second

    @inlineCallbacks
    def test_member_waits_if_only_the_backend_is_locked(self) -> Any:
        snap = os.path.join(self.directory, "member", "snap")
        os.makedirs(snap)
        held = open_backend("lmdb", snap)
        etcd = yield self.start_waiting()
        held.close()
        yield etcd.ready

    @inlineCallbacks
    def test_member_waiting_for_the_lock_can_be_stopped_and_restarted(self) -> Any:
        first = yield self.started()
        failures: list[Failure] = []
        second = yield self.start_waiting(on_fatal=failures.append)
        ready = second.ready
        yield second.stopService()
        yield self.assertFailure(ready, StoppedError)
        self.assertEqual([], failures)
        yield first.stopService()
        self.assert_nothing_left()
        second.startService()
        yield second.ready

    @inlineCallbacks
    def test_members_waiting_for_the_same_directory_start_one_at_a_time(self) -> Any:
        first = yield self.started()
        others = [(yield self.start_waiting()), (yield self.start_waiting())]
        yield first.stopService()
        while others:
            while not any(etcd.ready.called for etcd in others):
                yield deferLater(reactor, 0.01)
            [serves] = [etcd for etcd in others if etcd.ready.called]
            others.remove(serves)
            yield serves.stopService()

    @inlineCallbacks
    def test_startup_error_after_waiting_for_the_lock_is_reported(self) -> Any:
        first = yield self.started()
        yield put(first, b"a")
        failures: list[Failure] = []
        second = yield self.start_waiting(on_fatal=failures.append)
        shutil.rmtree(os.path.join(self.directory, "member", "wal"))
        yield first.stopService()
        yield self.assertFailure(second.ready, MemberError)
        self.assertRegex(failures[0].getErrorMessage(), "snap holds a store, but .*wal holds no WAL")


class FakeReactorTests(SynchronousTestCase):
    """The service uses the reactor that it is given."""

    def test_service_listens_on_each_client_url_through_the_given_reactor(self) -> None:
        """The host ``localhost`` is bound as 127.0.0.1."""
        reactor = FakeReactor()
        self.patch(disk, "LogOptions", lambda **options: LogOptions(**options, segment_bytes=65536))
        config = config_of(self.mktemp(), "--backend=memory", "--fsync-in=reactor", "--auto-tls")
        config = dataclasses.replace(
            config, listen_client_urls=("http://127.0.0.1:1", "https://[::1]:2", "http://localhost:3")
        )
        etcd = EtcdService(config, reactor)
        etcd.startService()
        self.addCleanup(etcd._close_resources)
        reactor.advance(0)
        self.successResultOf(etcd.ready)
        self.assertEqual(
            [(0, "127.0.0.1", False), (1, "127.0.0.1", False), (2, "::1", True), (3, "127.0.0.1", False)],
            [
                (port, interface, isinstance(factory, SecureFactory))
                for port, factory, _, interface in reactor.tcpServers
            ],
        )
        stopped = etcd.stopService()
        ended: list[Any] = []
        stopped.addBoth(ended.append)
        for _ in range(200):
            if ended:
                break
            threading.Event().wait(0.01)
            reactor.run_calls_from_threads()
        self.assertEqual([None], ended)
        self.assertEqual([], our_threads())


class FakeReactor(MemoryReactorClock):
    """Queues the calls from threads until the test runs them."""

    def __init__(self) -> None:
        super().__init__()
        self._from_threads: list[Any] = []

    def callFromThread(self, function: Any, *args: Any, **kwargs: Any) -> None:
        self._from_threads.append((function, args, kwargs))

    def run_calls_from_threads(self) -> None:
        calls, self._from_threads = self._from_threads, []
        for function, args, kwargs in calls:
            function(*args, **kwargs)
