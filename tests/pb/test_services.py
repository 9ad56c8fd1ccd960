"""The method table describes each RPC."""

from twisted.trial.unittest import SynchronousTestCase

from tests.pb.facts import TABLE
from twistedetcd.pb import health_pb2, rpc_pb2
from twistedetcd.pb.services import METHODS, Method


class MethodsTests(SynchronousTestCase):
    """Routing, decoding and the choice between one message and a stream all come from here."""

    def test_method_table_has_every_etcd_rpc_with_its_types_and_streaming(self) -> None:

        def line(method: Method) -> str:
            request = "stream " * method.client_streaming + method.request.DESCRIPTOR.full_name
            response = "stream " * method.server_streaming + method.response.DESCRIPTOR.full_name
            return f"rpc {method.path} {request} -> {response}"

        facts = [fact for fact in TABLE.read_text().splitlines() if fact.startswith("rpc ")]
        later = ("rpc /etcdserverpb.KV/RangeStream", "rpc /twistedetcdpb.")  # etcd 3.7's, and our own
        known = sorted(map(line, METHODS.values()))
        self.assertEqual(facts, [one for one in known if not one.startswith(later)])

    def test_method_is_found_by_its_path(self) -> None:
        expected = Method(
            service="etcdserverpb.Maintenance",
            name="Snapshot",
            request=rpc_pb2.SnapshotRequest,
            response=rpc_pb2.SnapshotResponse,
            client_streaming=False,
            server_streaming=True,
        )
        self.assertEqual(expected, METHODS["/etcdserverpb.Maintenance/Snapshot"])

    def test_service_lists_its_methods_in_proto_file_order(self) -> None:
        health = {one.name: one for one in METHODS.values() if one.service == "grpc.health.v1.Health"}
        self.assertEqual(["Check", "List", "Watch"], list(health))
        self.assertIs(health_pb2.HealthCheckRequest, health["Watch"].request)
