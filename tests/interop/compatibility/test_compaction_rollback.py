"""A healthy store is not called damaged after release 0.2.0 has continued its compaction."""

import hashlib
import sys
import time
from contextlib import closing

from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.interop.fork_server import ROOT
from tests.interop.releases import LINK, RUN, unpack_release
from tests.interop.servers import wait_until
from tests.tiers import if_long
from twistedetcd.cli.utl.stores import open_store_read_only
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    PutRequest,
    RangeRequest,
    SnapshotRequest,
    SnapshotResponse,
)
from twistedetcd.record_checksum import read_stored_checksum, verify_store

REVISION_COUNT = 100
DIGEST_BYTES = 32
SLOW_COMPACTION = ("--compaction-batch-limit=1", "--compaction-sleep-interval=1s")


class CompactionRollbackTests(ClusterCase):
    def use_release(self, server, directory):
        link = server.directory / LINK
        link.unlink(missing_ok=True)
        link.symlink_to(directory)

    def count_missing_records(self, server):
        """Return how many fewer records the store has than its checksum has counted."""
        with open_store_read_only(str(server.data)) as store, closing(store.backend.read()) as view:
            return read_stored_checksum(view).count - verify_store(view, str(server.data)).count

    def download_snapshot(self, server):
        stream = server.channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            request_serializer=SnapshotRequest.SerializeToString,
            response_deserializer=SnapshotResponse.FromString,
        )
        return b"".join(response.blob for response in stream(SnapshotRequest(), timeout=60))

    @if_long
    def test_store_starts_and_can_be_downloaded_at_once(self):
        """Without a quorum, that release applies no entry, so the outdated checksum still seems current."""
        members = self.create_cluster(
            ("m1", "m2"), [*FAST_ELECTIONS, *SLOW_COMPACTION], [sys.executable, "-c", RUN], tls=False
        )
        server = members["m1"]
        for one in members.servers.values():
            self.use_release(one, ROOT)
        members.start()
        for _ in range(REVISION_COUNT):
            revision = server.call("/etcdserverpb.KV/Put", PutRequest(key=b"key")).header.revision
        server.call("/etcdserverpb.KV/Compact", CompactionRequest(revision=revision))
        members.kill("m2")
        members.stop("m1")

        def continue_compaction():
            server.run()
            wait_until(lambda: "cannot reach member" in server.log.read_text(), "its start", server.log)
            time.sleep(3)  # A member without a quorum opens no port that shows its progress.
            server.stop()
            return self.count_missing_records(server) > 0

        self.use_release(server, unpack_release(members.home / "old", "0.2.0"))
        wait_until(continue_compaction, "the earlier release to remove records", server.log)

        self.use_release(server, ROOT)
        members.start()
        content = self.download_snapshot(server)
        self.assertEqual(hashlib.sha256(content[:-DIGEST_BYTES]).digest(), content[-DIGEST_BYTES:])
        [record] = server.call("/etcdserverpb.KV/Range", RangeRequest(key=b"key")).kvs
        self.assertEqual(REVISION_COUNT, record.version)
        self.assertNotIn("damaged", server.log.read_text())
