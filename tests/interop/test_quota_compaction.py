"""``--quota-auto-compact`` with real processes and backends."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import grpc  # type: ignore[import-untyped]
from twisted.python.reflect import requireModule

from tests.interop.clusters import FAST_ELECTIONS, PUT, PUT_SECONDS_MAX, RANGE, RETRY_SECONDS
from tests.interop.fork_server import ROOT
from tests.interop.servers import call, if_long, open_channel, wait_until
from tests.interop.test_upgrade import (
    ALARM,
    FOURTH_RELEASE,
    MORE_FLAGS,
    NO_SPACE,
    RUN,
    UpgradeCase,
    unpack_release,
)
from twistedetcd.pb.rpc_pb2 import AlarmRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest

QUOTA_BYTES = 8 << 20
VALUE_BYTES = 32 << 10
WRITERS_PER_MEMBER = 2
QUOTA_FLAG, COMPACT_FLAG = f"--quota-backend-bytes={QUOTA_BYTES}", "--quota-auto-compact=1s"


class QuotaCase(UpgradeCase):
    def overwrite(self, quota_count, after_each_quota=lambda number: None):
        """Write through all members without a pause, and assert that no write is refused for space."""
        errors, revisions = Counter(), []
        puts_per_quota = QUOTA_BYTES // VALUE_BYTES

        def write(name):
            with open_channel(self.members[name].endpoint) as channel:
                while len(revisions) < quota_count * puts_per_quota and "stop" not in errors:
                    request = PutRequest(
                        key=b"status/%d" % (len(revisions) % 5), value=os.urandom(VALUE_BYTES)
                    )
                    try:
                        revisions.append(call(channel, PUT, request, PUT_SECONDS_MAX).header.revision)
                    except grpc.RpcError as error:
                        errors[error.details()] += 1
                        time.sleep(RETRY_SECONDS)

        names = [*self.members.servers] * WRITERS_PER_MEMBER
        with ThreadPoolExecutor(len(names)) as pool:
            writers = [pool.submit(write, name) for name in names]
            try:
                for number in range(1, quota_count + 1):
                    wanted = number * puts_per_quota
                    wait_until(
                        lambda wanted=wanted: len(revisions) >= wanted or NO_SPACE in errors,
                        "a quota of puts",
                    )
                    self.assertNotIn(NO_SPACE, errors)
                    after_each_quota(number)
            finally:
                errors["stop"] = 0
        for writer in writers:
            writer.result()
        self.assertEqual(len(set(revisions)), len(revisions))


class ClusterTests(QuotaCase):
    @if_long
    def test_twenty_quotas_of_overwrites_survive_leader_kills_without_a_refusal(self):
        flags = (*FAST_ELECTIONS, "--initial-cluster-state=auto", QUOTA_FLAG, COMPACT_FLAG)
        members = self.create_cluster(flags=flags, tls=False)
        members.start()

        def kill_leader(number):
            if number % 3 == 0:
                leader = members.leader()
                members.kill(leader)
                members.start(leader)

        self.overwrite(20, kill_leader)
        self.assertLess(max(members.status(name).dbSizeInUse for name in members.servers), 1.25 * QUOTA_BYTES)

    @if_long
    def test_one_upgraded_follower_compacts_for_members_of_release_0_3_0(self):
        old = unpack_release(Path(self.mktemp()).absolute(), FOURTH_RELEASE)
        members = self.create_cluster(flags=FAST_ELECTIONS, program=[sys.executable, "-c", RUN], tls=False)
        for name, server in members.servers.items():
            self.install(name, old)
            (server.directory / MORE_FLAGS).write_text(QUOTA_FLAG)
        members.start()
        leader = members.leader()
        upgraded = next(name for name in members.servers if name != leader)
        # Its own store never nears this quota.
        flags = f"--quota-backend-bytes={10 * QUOTA_BYTES} {COMPACT_FLAG}"
        (members[upgraded].directory / MORE_FLAGS).write_text(flags)
        self.restart(upgraded, ROOT)
        for _ in range(3 * QUOTA_BYTES // VALUE_BYTES):
            members[leader].call(PUT, PutRequest(key=b"status", value=bytes(VALUE_BYTES)))
            time.sleep(0.02)  # that release refuses a write that does not fit, instead of letting it wait
        self.assertIn("compact_history", members[upgraded].log.read_text())


class SingleMemberTests(QuotaCase):
    def start_member(self, *flags):
        self.create_cluster(["m1"], (QUOTA_FLAG, COMPACT_FLAG, *flags), tls=False).start()
        return self.members["m1"]

    def test_a_store_full_of_live_keys_loses_no_history_and_recovers_after_a_deletion(self):
        server = self.start_member()
        first = server.call(PUT, PutRequest(key=b"setting", value=b"first")).header.revision
        server.call(PUT, PutRequest(key=b"setting", value=b"second"))
        time.sleep(1.5)  # from now on, that history may be discarded
        for number in count():
            error = self.error_of("m1", PUT, PutRequest(key=b"live/%04d" % number, value=bytes(VALUE_BYTES)))
            if error:
                break
        self.assertEqual(error, NO_SPACE)
        wait_until(lambda: server.call(ALARM, AlarmRequest()).alarms, "the alarm")
        time.sleep(2.0)
        self.assertEqual(
            server.call(RANGE, RangeRequest(key=b"setting", revision=first)).kvs[0].value, b"first"
        )
        server.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"live/", range_end=b"live/0080"))
        wait_until(
            lambda: not server.call(ALARM, AlarmRequest()).alarms, "the alarm to be cleared", server.log
        )
        server.call(PUT, PutRequest(key=b"more", value=bytes(VALUE_BYTES)))

    @if_long
    def test_pages_that_compaction_leaves_partly_empty_are_repacked(self):
        """Every third record stays live, so LMDB frees no page although the live data needs only 60%."""
        server = self.start_member()
        for batch in range(QUOTA_BYTES * 6 // 10 // 350 // 40):
            request = TxnRequest()
            for number in range(40):
                for key in b"live/%d/%d" % (batch, number), b"a/%d" % number, b"b/%d" % number:
                    request.success.add(request_put=PutRequest(key=key, value=bytes(280)))
            server.call("/etcdserverpb.KV/Txn", request, PUT_SECONDS_MAX)
            time.sleep(0.02)
        self.assertIn("automatic action defragment", server.log.read_text())

    @if_long
    def test_berkeley_db_takes_five_quotas_of_overwrites(self):
        if requireModule("berkeleydb") is None:
            self.skipTest("berkeleydb is not installed")
        self.start_member("--backend=berkeleydb")
        self.overwrite(5)
