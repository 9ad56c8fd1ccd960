"""`EtcdService` stops a member that has failed, and reports the cause."""

import contextlib
import dataclasses
import os
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, DeferredList, gatherResults, inlineCallbacks
from twisted.internet.task import deferLater
from twisted.logger import LogLevel, formatEvent
from twisted.python.failure import Failure

from tests.logs import captured_logs
from tests.service.support import (
    ServiceCase,
    config_of,
    put,
    reactor,
)
from tests.tiers import extended
from twistedetcd.errors import (
    CallTimeoutError,
    EtcdError,
    MemberError,
    StoppedError,
)
from twistedetcd.service import EtcdService
from twistedetcd.sockets import listener_watch


class FailureTests(ServiceCase):
    """The cause of a failure reaches the log and every waiter."""

    @inlineCallbacks
    def test_full_disk_stops_the_member_names_the_segment_and_loses_no_data(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started("--fsync-in=reactor", on_fatal=failures.append)
        yield put(etcd, b"a")

        def full(descriptor: int, data: bytes, offset: int) -> int:
            raise OSError(28, "No space left on device")

        with captured_logs() as events, mock.patch("os.pwrite", full):
            yield self.assertFailure(put(etcd, b"b"), RuntimeError)
            while not failures:
                yield deferLater(reactor, 0)
        segment = Path(self.directory, "member/wal/0000000000000000-0000000000000000.wal").absolute()
        sentence = f"[Errno 28] No space left on device: '{segment}'"
        self.assertEqual([sentence], [failure.getErrorMessage() for failure in failures])
        [logged] = [event for event in events if event["log_level"] == LogLevel.critical]
        self.assertEqual(f"stopping the member: {sentence}", formatEvent(logged))
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual((1, 0), (etcd.member.store.count(b"a", None), etcd.member.store.count(b"b", None)))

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
        # The lines above ran while the member was closing its clients, and opened another.
        await deferLater(reactor, 0)
        self.assertTrue(held.is_lost, "the lock's holder must not have to wait for its TTL")
        for one in waiting:
            self.assertIn("No space left", str(await self.assertFailure(one, EtcdError)))

    async def test_timeout_that_stops_a_member_is_logged_as_a_bug_not_as_a_disk_error(self) -> None:
        (await self.started()).member.failed(Failure(CallTimeoutError()))
        self.assertEqual(1, len(self.flushLoggedErrors(CallTimeoutError)))

    async def test_error_that_stops_a_member_keeps_the_error_that_led_to_it(self) -> None:
        """A traceback shows that context, which may be the only sign of what went wrong in a plugin."""
        failed: Deferred[None] = Deferred()
        etcd = await self.started(on_fatal=failed.errback)
        error, context = MemberError("the plugin failed"), KeyError("setting")
        error.__context__ = context
        etcd.member.failed(Failure(error))
        self.assertIs(context, (await self.assertFailure(failed, MemberError)).__context__)

    @extended
    @inlineCallbacks
    def test_unexpectedly_closed_listening_socket_stops_the_member(self) -> Any:
        """The application is told which kind of listener it was."""
        self.patch(listener_watch, "POLL_INTERVAL_SECONDS", 0.01)
        for kind, ports in {
            "client": lambda etcd: etcd.client_ports,
            "metrics": lambda etcd: etcd._opened.client_ports.metrics,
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
    def test_wal_failure_is_reported_once_and_the_service_still_stops_cleanly(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started("--fsync-in=reactor", on_fatal=failures.append)

        def full(state: Any, entries: Any) -> Any:
            raise OSError(28, "No space left on device")

        etcd.member.node.wal.save = full
        with captured_logs() as events:
            yield self.assertFailure(put(etcd, b"a"), RuntimeError)
            while not failures:
                yield deferLater(reactor, 0)
        [failure] = failures
        failure.trap(OSError)
        [logged] = [event for event in events if event["log_level"] == LogLevel.critical]
        self.assertIn("No space left", str(logged["reason"]))
        yield etcd.stopService()
        self.assert_nothing_left()
