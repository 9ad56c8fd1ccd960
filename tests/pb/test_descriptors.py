"""Our messages match etcd's exactly, and do not conflict with those of other libraries."""

import json
import os
import re
from pathlib import Path

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import Default, DescriptorPool
from google.protobuf.internal import api_implementation
from google.protobuf.message_factory import GetMessageClass
from twisted.trial.unittest import SynchronousTestCase

from tests.pb.facts import TABLE, lines_of_description, lines_of_descriptors
from tests.tiers import extended
from twistedetcd.pb import (
    auth_pb2,
    etcdserver_pb2,
    health_pb2,
    kv_pb2,
    lease_pb2,
    membership_pb2,
    raft_internal_pb2,
    raft_pb2,
    record_pb2,
    rpc_pb2,
    snap_pb2,
    v3election_pb2,
    v3lock_pb2,
)
from twistedetcd.pb.pool import DESCRIPTOR_POOL

MODULES = (
    auth_pb2,
    etcdserver_pb2,
    health_pb2,
    kv_pb2,
    lease_pb2,
    membership_pb2,
    raft_internal_pb2,
    raft_pb2,
    record_pb2,
    rpc_pb2,
    snap_pb2,
    v3election_pb2,
    v3lock_pb2,
)


_NOT_IN_TABLE = re.compile("AppliersSetRequest|RangeStream")
"""Matches our own messages and those of etcd 3.7."""


class WireFormatTests(SynchronousTestCase):
    """Names, numbers, types, labels, enums and methods determine the wire format."""

    maxDiff = None

    def test_descriptors_match_the_table_of_etcds_api(self) -> None:
        lines = lines_of_descriptors(module.DESCRIPTOR for module in MODULES)
        ours = [line for line in lines if not _NOT_IN_TABLE.search(line)]
        self.assertEqual(TABLE.read_text().splitlines(), ours)

    @extended
    def test_checked_in_protobuf_api_table_matches_etcds_upstream_api_description(self) -> None:
        if not (path := os.environ.get("API_DESCRIPTION")):
            self.skipTest("needs etcd's API description: set API_DESCRIPTION to its path")
        described = lines_of_description(json.loads(Path(path).read_text()))
        self.assertEqual(described, TABLE.read_text().splitlines())

    def test_repeated_numbers_of_proto2_are_not_packed(self) -> None:
        """raftpb is proto2: each number of a repeated field carries its own tag, as etcd writes it."""
        state = raft_pb2.ConfState(voters=[1, 2])
        self.assertEqual(b"\x08\x01\x08\x02", state.SerializeToString())

    def test_repeated_numbers_of_proto3_are_packed(self) -> None:
        """The v3 API is proto3: the numbers of a repeated field share one tag."""
        created = rpc_pb2.WatchCreateRequest
        request = created(filters=[created.NOPUT, created.NODELETE])
        self.assertEqual(b"\x2a\x02\x00\x01", request.SerializeToString())


class NamesTests(SynchronousTestCase):
    """The modules offer the same names as any generated protobuf module."""

    def test_nested_enum_and_its_values_are_attributes_of_the_message(self) -> None:
        self.assertEqual("DESCEND", rpc_pb2.RangeRequest.SortOrder.Name(rpc_pb2.RangeRequest.DESCEND))
        self.assertEqual(3, rpc_pb2.Compare.NOT_EQUAL)

    def test_top_level_enum_and_its_values_are_attributes_of_the_module(self) -> None:
        self.assertEqual(rpc_pb2.NOSPACE, rpc_pb2.AlarmType.Value("NOSPACE"))

    def test_message_classes_report_their_own_module(self) -> None:
        self.assertEqual(
            ("twistedetcd.pb.kv_pb2", "KeyValue"), (kv_pb2.KeyValue.__module__, kv_pb2.KeyValue.__name__)
        )

    def test_field_of_an_imported_type_uses_that_modules_class(self) -> None:
        request = raft_internal_pb2.InternalRaftRequest(put=rpc_pb2.PutRequest(key=b"k"))
        self.assertIs(rpc_pb2.PutRequest, type(request.put))

    def test_messages_use_protobufs_c_implementation(self) -> None:
        if api_implementation.Type() != "upb":
            self.skipTest("this protobuf has no C implementation")
        self.assertEqual("google._upb._message", type(rpc_pb2.PutRequest).__module__)


class PrivatePoolTests(SynchronousTestCase):
    """An application may use another etcd client, whose messages have the same full names, beside ours."""

    def test_import_adds_nothing_to_the_default_descriptor_pool(self) -> None:
        self.assertIsNot(Default(), DESCRIPTOR_POOL)
        with self.assertRaises(KeyError):
            Default().FindMessageTypeByName("etcdserverpb.InternalRaftRequest")

    def test_message_of_the_same_name_in_the_default_pool_does_not_conflict(self) -> None:
        file = FileDescriptorProto(name="another/client/rpc.proto", package="etcdserverpb", syntax="proto3")
        file.message_type.add(name="RangeRequest").field.add(
            name="another_key",
            number=1,
            type=FieldDescriptorProto.TYPE_BYTES,
            label=FieldDescriptorProto.LABEL_OPTIONAL,
        )
        pool: DescriptorPool = Default()
        pool.AddSerializedFile(file.SerializeToString())
        theirs = GetMessageClass(pool.FindMessageTypeByName("etcdserverpb.RangeRequest"))
        ours = rpc_pb2.RangeRequest(key=b"k", limit=5)
        self.assertIsNot(theirs, rpc_pb2.RangeRequest)
        self.assertEqual(b"k", getattr(theirs.FromString(ours.SerializeToString()), "another_key"))  # noqa: B009
        self.assertEqual(ours, rpc_pb2.RangeRequest.FromString(ours.SerializeToString()))
