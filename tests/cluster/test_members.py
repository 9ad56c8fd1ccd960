"""Member IDs, member serialization and stored membership."""

import json

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member, cluster_id, member_id
from twistedetcd.errors import BackendError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.schema import CLUSTER, CLUSTER_VERSION, MEMBERS, META, STORAGE_VERSION

MINIMAL_MEMBER = Member(0x8E9E05C52164694D, ("http://localhost:2380",))
FULL_MEMBER = Member(5, ("http://a:2380", "http://b:2380"), True, "five", ("http://a:2379",))


class IdTests(SynchronousTestCase):
    """Member and cluster IDs are permanent, so they must match etcd's."""

    def test_default_member_and_cluster_ids_match_etcd(self) -> None:
        number = member_id(["http://localhost:2380"], "etcd-cluster")
        self.assertEqual(0x8E9E05C52164694D, number)
        self.assertEqual(0xCDF818194E3A8C32, cluster_id([number]))

    def test_three_member_ids_match_etcd_in_any_order(self) -> None:
        """The cluster is the one in etcd's Procfile."""
        urls = [f"http://127.0.0.1:{port}" for port in (12380, 22380, 32380)]
        numbers = [member_id([url], "etcd-cluster-1") for url in urls]
        self.assertEqual([0x8211F1D0F64F3269, 0x91BC3C398FB3C146, 0xFD422379FDA50E48], numbers)
        self.assertEqual(0xEF37AD9DC622A7C4, cluster_id(numbers))
        self.assertEqual(0xEF37AD9DC622A7C4, cluster_id(numbers[::-1]))

    def test_member_id_does_not_depend_on_url_order(self) -> None:
        self.assertEqual(member_id(["http://a", "http://b"], "t"), member_id(["http://b", "http://a"], "t"))

    def test_id_of_added_member_depends_on_the_time_it_was_added(self) -> None:
        added = member_id(["http://a"], "", 1_700_000_000)
        self.assertNotEqual(member_id(["http://a"], ""), added)
        self.assertEqual(member_id(["http://a"], "1700000000"), added)


class MemberTests(SynchronousTestCase):
    """A member as JSON."""

    def test_member_json_uses_etcd_field_names_and_omits_empty_ones(self) -> None:
        self.assertEqual(
            b'{"id":10276657743932975437,"peerURLs":["http://localhost:2380"]}', MINIMAL_MEMBER.to_json()
        )
        expected = {
            "id": 5,
            "peerURLs": ["http://a:2380", "http://b:2380"],
            "isLearner": True,
            "name": "five",
        }
        self.assertEqual({**expected, "clientURLs": ["http://a:2379"]}, json.loads(FULL_MEMBER.to_json()))

    def test_member_round_trips_through_json(self) -> None:
        for member in (MINIMAL_MEMBER, FULL_MEMBER, Member(2**64 - 1, (), name='ü"\\')):
            self.assertEqual(member, Member.from_json(member.to_json()))

    def test_unknown_json_fields_are_ignored_and_null_is_empty(self) -> None:
        data = b'{"id":5,"peerURLs":["http://a"],"isPromote":false,"clientURLs":null,"new":{"x":1}}'
        self.assertEqual(Member(5, ("http://a",)), Member.from_json(data))
        self.assertEqual(Member(5, ()), Member.from_json(b'{"id":5,"peerURLs":null,"isPromote":true}'))

    def test_malformed_member_json_raises_value_error(self) -> None:
        for data in (
            b"",
            b"{",
            b"\xff",
            b"[]",
            b"null",
            b'"id"',
            b"{}",
            b'{"id":5}',
            b'{"id":"5","peerURLs":[]}',
            b'{"id":-1,"peerURLs":[]}',
            b'{"id":18446744073709551616,"peerURLs":[]}',
            b'{"id":5,"peerURLs":"http://a"}',
            b'{"id":5,"peerURLs":[],"clientURLs":"http://a"}',
        ):
            self.assertRaises(ValueError, Member.from_json, data)


class ClusterTests(SynchronousTestCase):
    """The members and the version, kept in the backend."""

    def setUp(self) -> None:
        self.backend = MemoryBackend()
        self.write_buffer = WriteBuffer(self.backend)
        self.cluster = Cluster(self.write_buffer)

    def restored(self) -> Cluster:
        """Return the cluster as a restarted member loads it."""
        batch = self.write_buffer.seal()
        if batch is not None:
            self.backend.write(batch)
            self.write_buffer.drop_committed_batch()
        cluster = Cluster(WriteBuffer(self.backend))
        cluster.restore()
        return cluster

    def test_new_cluster_has_no_members_and_no_version(self) -> None:
        cluster = self.restored()
        self.assertEqual(([], "", None), (cluster.members, cluster.version, cluster.member(5)))

    def test_members_attributes_and_version_survive_restart(self) -> None:
        self.cluster.add(MINIMAL_MEMBER)
        self.cluster.add(FULL_MEMBER)
        self.cluster.set_version("3.6.0")
        self.cluster.set_attributes(MINIMAL_MEMBER.id, "one", ("http://c", "http://d"))
        cluster = self.restored()
        expected = [FULL_MEMBER, MINIMAL_MEMBER._replace(name="one", client_urls=("http://c", "http://d"))]
        self.assertEqual(expected, self.cluster.members)
        self.assertEqual(expected, cluster.members)
        self.assertEqual("3.6.0", cluster.version)
        self.assertEqual(expected[1], cluster.member(MINIMAL_MEMBER.id))

    def test_member_ids_are_stored_as_unpadded_hex(self) -> None:
        self.cluster.add(FULL_MEMBER)
        self.cluster.add(MINIMAL_MEMBER)
        self.cluster.set_version("3.6.0")
        names = [name for name, _ in self.write_buffer.range(MEMBERS, b"", None)]
        self.assertEqual([b"5", b"8e9e05c52164694d"], names)
        self.assertEqual(b"3.6.0", self.write_buffer.get(CLUSTER, CLUSTER_VERSION))

    def test_downgrade_is_stored_in_etcd_format_and_survives_restart(self) -> None:
        self.assertEqual("", self.restored().downgrade)
        self.cluster.set_downgrade("3.5.0")
        self.assertEqual(("3.5.0", "3.5.0"), (self.cluster.downgrade, self.restored().downgrade))
        stored = b'{"target-version":"3.5.0","enabled":true}'
        self.assertEqual(stored, self.write_buffer.get(CLUSTER, b"downgrade"))
        self.cluster.set_downgrade("")
        self.assertEqual(("", ""), (self.cluster.downgrade, self.restored().downgrade))
        stored = b'{"target-version":"","enabled":false}'
        self.assertEqual(stored, self.write_buffer.get(CLUSTER, b"downgrade"))

    def test_storage_version_is_written_only_from_cluster_version_3_6(self) -> None:
        for version, stored in {"3.5.0": None, "3.6.0": b"3.6.0", "3.0.0": None, "x": b"3.6.0"}.items():
            self.cluster.set_version(version)
            self.assertEqual(stored, self.write_buffer.get(META, STORAGE_VERSION))
            self.assertEqual("3.6.0" if stored else "3.5.0", self.restored().storage_version)

    def test_storage_version_that_etcd_had_not_written_yet_is_added(self) -> None:
        self.cluster.set_version("3.6.0")
        self.write_buffer.delete(META, STORAGE_VERSION)
        self.assertEqual("3.6.0", self.restored().storage_version)

    def test_storage_version_that_etcd_had_not_updated_yet_is_corrected(self) -> None:
        for version, outdated in (("3.6.0", b"3.7.0"), ("3.7.0", b"3.6.0")):
            self.cluster.set_version(version)
            self.assertEqual(version, self.cluster.storage_version)
            self.write_buffer.put(META, STORAGE_VERSION, outdated)
            self.assertEqual(version, self.restored().storage_version)

    def test_attributes_of_unknown_member_are_ignored(self) -> None:
        self.cluster.set_attributes(7, "seven", ())
        self.assertEqual([], self.cluster.members)
        self.assertEqual(0, self.write_buffer.operations)

    def test_corrupt_member_record_fails_restore_with_one_line_error(self) -> None:
        self.write_buffer.put(MEMBERS, b"5", b"{}")
        error = self.assertRaises(BackendError, self.restored)
        self.assertNotIn("\n", str(error))

    def test_corrupt_downgrade_record_fails_restore(self) -> None:
        for data in (b"{", b"[]", b"\xff"):
            self.write_buffer.put(CLUSTER, b"downgrade", data)
            self.assertRaises(BackendError, self.restored)
