"""gRPC's own health service, grpc.health.v1.Health."""

from typing import Any

from twistedetcd.api.calls import build_unary_method, is_remote
from twistedetcd.api.long_running import LongRunningCall, long_running
from twistedetcd.errors import EtcdError, UnknownServiceNameError
from twistedetcd.pb.health_pb2 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListRequest,
    HealthListResponse,
)
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer


class Health:
    """The Health service. The empty service name, the only one known, is SERVING while the member listens."""

    def __init__(self, member: EtcdServer) -> None:
        self._member = member

    def methods(self) -> dict[str, Method]:
        return {
            "Check": build_unary_method(self._member, HealthCheckRequest, self.check),
            "List": build_unary_method(self._member, HealthListRequest, self.list),
            "Watch": long_running(self._member, HealthCheckRequest, self.watch, keep_status_code=True),
        }

    def check(self, call: ServerCall, raw: bytes, request: Any) -> None:
        if request.service:
            raise UnknownServiceNameError
        call.reply(_encode_serving_status(HealthCheckResponse.SERVING))

    def list(self, call: ServerCall, raw: bytes, request: Any) -> None:
        response = HealthListResponse()
        response.statuses[""].status = HealthCheckResponse.SERVING
        call.reply(response.SerializeToString())

    async def watch(self, call: LongRunningCall, request: Any) -> None:
        """Send the status now and at shutdown, or SERVICE_UNKNOWN for a named service."""
        if request.service:
            call.call.send(_encode_serving_status(HealthCheckResponse.SERVICE_UNKNOWN))
            return
        call.call.send(_encode_serving_status(HealthCheckResponse.SERVING))

        def end_watch_at_shutdown(error: EtcdError) -> None:
            call.call.send(_encode_serving_status(HealthCheckResponse.NOT_SERVING))
            call.fail_with_error(error)

        streams, terms = self._member.streams, call.call.request.terms
        streams.remove(call.fail_with_error)  # it would not send NOT_SERVING
        needs_leader = terms is not None and terms.require_leader
        streams.add(end_watch_at_shutdown, "lasting", needs_leader, lambda: is_remote(call.call))
        call.on_abandoned = lambda: streams.remove(end_watch_at_shutdown)


def _encode_serving_status(status: HealthCheckResponse.ServingStatus) -> bytes:
    return HealthCheckResponse(status=status).SerializeToString()
