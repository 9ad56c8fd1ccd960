"""gRPC's own health service."""

from __future__ import annotations

from typing import Any

from tests.api.calls import APICase, FakeStream
from twistedetcd.api.rpc import health, maintenance
from twistedetcd.errors import Code
from twistedetcd.pb.health_pb2 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListRequest,
    HealthListResponse,
)

SERVICE = "/grpc.health.v1.Health/"
SERVING, NOT_SERVING = HealthCheckResponse.SERVING, HealthCheckResponse.NOT_SERVING
UNKNOWN = HealthCheckResponse.SERVICE_UNKNOWN
STOPPED = (Code.UNAVAILABLE, "etcdserver: server stopped")


class HealthTests(APICase):
    """One question, one answer."""

    def test_check(self) -> None:
        """The empty service serves; no other one is known."""
        response = self.call(SERVICE + "Check", HealthCheckRequest(), HealthCheckResponse)
        self.assertEqual(SERVING, response.status)
        self.assertEqual(
            (Code.NOT_FOUND, "unknown service"),
            self.refused(SERVICE + "Check", HealthCheckRequest(service="etcdserverpb.KV")),
        )

    def test_list(self) -> None:
        """The empty service is all there is."""
        response = self.call(SERVICE + "List", HealthListRequest(), HealthListResponse)
        self.assertEqual([""], list(response.statuses))
        self.assertEqual(SERVING, response.statuses[""].status)

    def test_old_name(self) -> None:
        """The class is found where release 0.1.0 had it."""
        self.assertIs(health.Health, maintenance.Health)


class WatchTests(APICase):
    """A client that follows the status."""

    def watch(self, service: str = "", *headers: tuple[bytes, bytes]) -> tuple[Any, FakeStream]:
        """A call that has said what it wants to know, and that this is all."""
        call: Any = FakeStream(*headers)
        stream = self.methods[(SERVICE + "Watch").encode()].stream
        assert stream is not None
        receiver = stream(call)
        receiver.message_received(HealthCheckRequest(service=service).SerializeToString())
        receiver.half_closed()
        return receiver, call

    def statuses(self, call: FakeStream) -> list[int]:
        """What it heard since it was asked last."""
        return [HealthCheckResponse.FromString(message).status for message in call.messages()]

    def test_until_the_member_stops(self) -> None:
        """It hears that the member serves, nothing while that is so, and that it does not before the end."""
        _, call = self.watch()
        self.assertEqual([SERVING], self.statuses(call))
        self.running.pump(1.0)
        self.assertEqual([], self.statuses(call))
        self.assertFalse(call.done)
        self.successResultOf(self.member.stop())
        self.assertEqual([NOT_SERVING], self.statuses(call))
        self.assertEqual(STOPPED, call.status)

    def test_until_the_member_fails(self) -> None:
        """So it is when the member stops by itself."""
        _, call = self.watch()
        self.member.clustering.peers.removed()
        self.assertEqual([SERVING, NOT_SERVING], self.statuses(call))
        self.assertEqual(STOPPED, call.status)

    def test_unknown_service(self) -> None:
        """Of any other service it hears that nobody knows it, which stays so until the member stops."""
        for service in ("etcdserverpb.KV", "grpc.health.v1.Health", " "):
            _, call = self.watch(service)
            self.assertEqual([UNKNOWN], self.statuses(call))
            self.running.pump(1.0)
            self.assertFalse(call.done)
        self.successResultOf(self.member.stop())
        self.assertEqual([], self.statuses(call))
        self.assertEqual(STOPPED, call.status)

    def test_without_a_leader(self) -> None:
        """Who wants a member with a leader is told when there is none for long."""
        _, call = self.watch("", (b"hasleader", b"true"))
        self.patch(self.member.streams, "has_leader", lambda: False)
        self.running.pump(5.0)
        self.assertEqual([SERVING, NOT_SERVING], self.statuses(call))
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: no leader"), call.status)

    def test_gone(self) -> None:
        """A client that has gone leaves nothing behind."""
        receiver, call = self.watch()
        receiver.cancelled()
        self.assertEqual(0, self.member.streams.count("lasting"))
        self.successResultOf(self.member.stop())
        self.assertEqual([SERVING], self.statuses(call))
