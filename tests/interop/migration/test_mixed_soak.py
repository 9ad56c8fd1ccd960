"""
A mixed cluster under random requests, kills, partitions and leader changes.

``MIXED_SECONDS`` is the duration of both tests together. ``MIXED_SEED`` selects the requests and faults.
"""

import contextlib
import json
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count, groupby, product
from random import Random
from threading import Event

import grpc
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.interop.migration.test_mixed_safety import require_recent_etcd
from tests.interop.mixed_cluster import PASSWORD, MixedMembers, eventually, send
from tests.interop.proxy import Proxy
from tests.interop.servers import open_channel, reference_series, script, wait_until
from tests.tiers import if_long
from twistedetcd.errors import Code
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.testing.checks import Change, History, Operation, Watch, Witness, check, outcome
from twistedetcd.testing.simulation.requests import RequestGenerator

SECONDS = float(os.environ.get("MIXED_SECONDS", "900"))
SEED = os.environ.get("MIXED_SEED", "1")
PAUSE_SECONDS = 0.04  # between one client's requests
CALL_SECONDS = 3.0
WATCH_SECONDS = 10.0  # after which a watch is resumed on a new stream
QUOTA_BYTES = 16 << 20
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def adapt_to_etcd(request, series):
    """Change the ranges in a request so that etcd responds as the model does: see docs/differences.md."""
    if isinstance(request, pb.RangeRequest):
        if request.sort_target != request.KEY and request.sort_order == request.NONE:
            request.sort_order = request.ASCEND  # Without an order, etcd applies the limit before it sorts.
        if series == "3.7":
            request.keys_only = False  # That series omits the leases of such keys.
    elif isinstance(request, pb.TxnRequest):
        for operation in (*request.success, *request.failure):
            adapt_to_etcd(getattr(operation, operation.WhichOneof("request")), series)


class Client:
    """One user's connection to one member. It records its calls and logs in whenever it has to."""

    def __init__(self, workload, member, user):
        self.workload, self.member, self.user = workload, member, user
        self.channel = workload.channels[member]
        self.token = ""

    def log_in(self):
        login = pb.AuthenticateRequest(name=self.user, password=PASSWORD)
        self.token = send(self.channel, login, seconds=CALL_SECONDS).token

    def call(self, request):
        """Return the request's outcome, or ``None`` if it was not sent."""
        try:
            if not self.token:
                self.log_in()
        except grpc.RpcError:
            return None
        began = time.monotonic()
        try:
            result = send(self.channel, request, self.token, CALL_SECONDS)
        except grpc.RpcError as error:
            result, self.token = outcome(Code[error.code().name], error.details()), ""
        name, incarnation = (
            f"{self.user}-{self.member}",
            f"{self.member}.{self.workload.restarts[self.member]}",
        )
        self.workload.operations.append(
            Operation(name, began, time.monotonic(), request, result, incarnation)
        )
        return result


class Workload:
    """A writer and a watcher for each member, and an administrator, each in a thread."""

    def __init__(self, members):
        self.channels = {name: open_channel(members[name].endpoint) for name in members.live}
        self.operations, self.watches, self.changes = [], [], {}
        self.restarts = Counter()
        self.watched = dict.fromkeys(self.channels, 1)
        """The last revision that each member's watcher has received."""
        self._lease_ids = count(1)
        self._writes_stopped, self._stopped = Event(), Event()
        self._pool = pool = ThreadPoolExecutor(2 * len(self.channels) + 1)
        self._writers = [pool.submit(self._write, name) for name in self.channels]
        self._writers.append(pool.submit(self._administer))
        self._watchers = [pool.submit(self._watch, name) for name in self.channels]

    def stop_writing(self):
        self._writes_stopped.set()
        for writer in self._writers:
            writer.result()

    def stop(self):
        self._writes_stopped.set()
        self._stopped.set()
        self._pool.shutdown()
        for channel in self.channels.values():
            channel.close()
        for thread in (*self._writers, *self._watchers):
            thread.result()

    def _write(self, name):
        random, client = Random(SEED + name), Client(self, name, "app")
        requests = RequestGenerator(random, name)
        series = reference_series()
        makers = [
            requests.put,
            requests.txn,
            requests.range,
            requests.range_at_past_revision,
            requests.delete,
        ]
        makers.append(lambda: self._lease_request(random, requests.leases))
        while not self._writes_stopped.wait(PAUSE_SECONDS):
            [make] = random.choices(makers, (4, 5, 2, 1, 1, 2))
            request = make()
            if name.startswith("go"):
                adapt_to_etcd(request, series)
            result = client.call(request)
            requests.revision = self.watched[name]
            if isinstance(result, pb.LeaseGrantResponse):
                requests.leases = [*requests.leases[-2:], result.ID]

    def _lease_request(self, random, leases):
        if not leases or random.random() < 0.3:
            return pb.LeaseGrantRequest(ID=next(self._lease_ids), TTL=random.randint(2, 5))
        kinds = pb.LeaseKeepAliveRequest, pb.LeaseTimeToLiveRequest, pb.LeaseRevokeRequest
        return random.choices(kinds, (3, 2, 1))[0](ID=random.choice(leases))

    def _administer(self):
        random, clients = Random(SEED), [Client(self, name, "root") for name in self.channels]
        while not self._writes_stopped.wait(0.5):
            role, key = f"role{random.randrange(2)}", b"%d" % random.randrange(20)
            permission = {"key": key, "permType": random.randrange(3)}
            requests = [
                pb.AuthRoleAddRequest(name=role),
                pb.AuthRoleGrantPermissionRequest(name=role, perm=permission),
                pb.AuthRoleRevokePermissionRequest(role=role, key=key),
                pb.AuthUserGrantRoleRequest(user="app", role=role),
                pb.AuthUserRevokeRoleRequest(name="app", role=role),
                pb.AuthRoleDeleteRequest(role=role),
                # Never beyond the witness, which must have no gap.
                pb.CompactionRequest(revision=max(1, len(self.changes) - random.randrange(50))),
            ]
            client = random.choice(clients)
            client.token = ""  # a JWT is outdated after each change
            client.call(random.choices(requests, (2, 6, 2, 1, 1, 0.3, 2))[0])

    def _watch(self, name):
        client, previous = Client(self, name, "app"), None
        stub = client.channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        while not self._stopped.wait(0.1):
            start = previous.next_revision if previous else 2
            create = pb.WatchCreateRequest(**EVERYTHING, start_revision=start)
            began, received = time.monotonic(), []
            with contextlib.suppress(grpc.RpcError):  # the deadline, or a fault
                client.log_in()
                requests = iter([pb.WatchRequest(create_request=create)])
                for response in stub(requests, WATCH_SECONDS, [("token", client.token)]):
                    received.append((time.monotonic(), response))
                    for revision, events in groupby(response.events, lambda event: event.kv.mod_revision):
                        self.changes.setdefault(revision, Change(revision, list(events)))
                        self.watched[name] = revision
                    if response.canceled:
                        break
            if received:
                previous = Watch(f"watcher-{name}", create, began, received, time.monotonic(), previous)
                self.watches.append(previous)


@if_long
class SoakTests(SynchronousTestCase):
    def setUp(self):
        require_recent_etcd()

    def test_history_is_linearizable_with_an_etcd_majority_and_simple_tokens(self):
        self.soak(["go1", "go2", "m1"])

    def test_history_is_linearizable_with_a_twistedetcd_majority_and_jwts(self):
        _, key = Authority(self.mktemp()).issue("jwt")
        self.soak(["go1", "m1", "m2"], f"--auth-token=jwt,sign-method=ES256,priv-key={key}")

    def soak(self, names, *flags):
        members = self.start(names, flags)
        self.workload = workload = Workload(members)
        self.addCleanup(workload.stop)
        faults = self.inject_faults(time.monotonic() + SECONDS / 2)
        workload.stop_writing()
        eventually(lambda: not members.root("m1", pb.LeaseLeasesRequest()).leases, "the leases to expire")
        members.assert_identical()
        revision = members.status("m1").header.revision
        wait_until(lambda: set(workload.watched.values()) == {revision}, "the watchers")
        workload.stop()
        witness = Witness([workload.changes[number] for number in range(2, revision + 1)])
        violations = check(History(workload.operations, workload.watches), witness)
        print(f"{len(workload.operations)} calls, {revision} revisions, {faults} faults, seed {SEED}")
        self.assertEqual(0, len(violations), "\n".join(map(str, violations[:10])))
        succeeded = {operation.kind for operation in workload.operations if operation.revision}
        self.assertLessEqual({"Txn", "LeaseKeepAlive", "Compaction", "AuthRoleGrantPermission"}, succeeded)
        for name in ("m1", "go1"):
            self.exhaust_quota(name)
        status, output = members.preflight("m1")
        self.assertEqual(0, status, output)

    def start(self, names, flags):
        self.proxy = Proxy(
            lambda: {name: process.pid for name in names if (process := self.members[name].process)}
        )
        self.addCleanup(self.proxy.close)
        # A short log makes a member that was down need a snapshot.
        catch_up = f"--{'experimental-' if reference_series() == '3.5' else ''}snapshot-catchup-entries=100"
        flags += ("--snapshot-count=100", catch_up, "--bcrypt-cost=4", f"--quota-backend-bytes={QUOTA_BYTES}")
        program = [
            script("twistedetcd"),
            *(["--advertise-etcd-version=3.7"] if reference_series() == "3.7" else []),
        ]
        self.members = members = MixedMembers(
            self.mktemp(), names, flags, proxied=self.proxy.before, program=program
        )
        self.addCleanup(members.clean_up)
        members.start()
        members.wait_for_version()
        self.assertEqual(f"{reference_series()}.0", json.loads(members.get("m1", "/version"))["etcdcluster"])
        for user, name in (("root", "go1"), ("app", "m1")):
            members.root(name, pb.AuthUserAddRequest(name=user, password=PASSWORD))
            members.root(name, pb.AuthRoleAddRequest(name=user))
            members.root(name, pb.AuthUserGrantRoleRequest(user=user, role=user))
        permission = {"permType": "READWRITE", **EVERYTHING}
        members.root("m1", pb.AuthRoleGrantPermissionRequest(name="app", perm=permission))
        members.root("m1", pb.AuthEnableRequest())
        members.has_users = True
        return members

    def inject_faults(self, until):
        """Apply each fault to each member under each leader, in random order; return the number applied."""
        members, random = self.members, Random(SEED)
        cases = list(product((self.kill, self.partition), members.live, members.live))
        random.shuffle(cases)
        done = 0
        while time.monotonic() < until:
            fault, leader, victim = cases[done % len(cases)]
            members.lead(leader)
            time.sleep(1)
            members.assert_running()
            fault(victim, random.uniform(1, 7))
            self.wait_for_writes(f"{fault.__name__} of {victim} under {leader}")
            done += 1
        return done

    def kill(self, name, seconds):
        self.members.kill(name)
        time.sleep(seconds)
        self.workload.restarts[name] += 1
        self.members.start(name)

    def partition(self, name, seconds):
        self.proxy.isolate(name, *(other for other in self.members.live if other != name))
        time.sleep(seconds)
        self.proxy.heal()

    def wait_for_writes(self, fault):
        operations = self.workload.operations
        start = len(operations)

        def all_write():
            writers = {one.client for one in operations[start:] if one.kind == "Put" and one.revision}
            return len(writers) == len(self.members.live)

        try:
            wait_until(all_write, f"writes through every member after the {fault}")
        finally:
            self.members.assert_running()

    def exhaust_quota(self, name):
        """Fill the store through one member until all reject writes, then recover as the manual says."""
        members = self.members
        members.lead(name)
        with self.assertRaises(grpc.RpcError) as caught:
            for _ in range(200):
                members.root(name, pb.PutRequest(key=b"large", value=bytes(QUOTA_BYTES // 32)))
        self.assertIn("database space exceeded", caught.exception.details())
        eventually(lambda: members.root(name, pb.AlarmRequest()).alarms, "the alarm")
        for other in members.live:
            error = self.assertRaises(grpc.RpcError, members.root, other, pb.PutRequest(key=b"k"))
            self.assertIn("database space exceeded", error.details())
        revision = members.root(name, pb.DeleteRangeRequest(key=b"large")).header.revision
        members.root(name, pb.CompactionRequest(revision=revision, physical=True))
        for other in members.live:
            eventually(lambda other=other: self.shrunk(other), f"the database of {other} to shrink")
        for alarm in members.root(name, pb.AlarmRequest()).alarms:
            members.root(
                name, pb.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
            )
        for other in members.live:
            members.root(other, pb.PutRequest(key=b"k"))
        members.assert_identical()

    def shrunk(self, name):
        self.members.root(name, pb.DefragmentRequest())
        return self.members.status(name).dbSize < QUOTA_BYTES / 2
