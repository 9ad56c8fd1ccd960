"""Real processes with ``--initial-cluster-state=auto`` form, grow and heal without a command."""

import asyncio
import contextlib
import json
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from itertools import count
from pathlib import Path
from signal import SIGTERM
from threading import Event, Thread

from twisted.logger import formatEvent, globalLogPublisher

from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.interop.fork_server import ROOT
from tests.interop.monitoring.test_warnings import VALUE, flip_bit
from tests.interop.self_managing import AUTO, HEALING_SECONDS_MAX, eventually
from tests.interop.servers import ENVIRONMENT, free_ports, wait_until
from tests.tiers import if_long
from twistedetcd import aio, prefix, sync
from twistedetcd.errors import EtcdError, MemberError, MemberRemovedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.local import LocalFiles


class AutoClusterTests(ClusterCase):
    def connect(self, names, **options):
        client = sync.connect([self.members[name].endpoint for name in names], call_seconds=3, **options)
        self.addCleanup(client.close)
        return client

    def test_waiting_member_names_the_silent_seed_refuses_bad_requests_and_stops_on_sigterm(self):
        members = self.create_cluster(flags=[AUTO], tls=False)
        members["m1"].run()
        wait_until(
            lambda: members.peer_url("m3") + " gives no" in members["m1"].log.read_text(), "the log line"
        )
        self.assertIn("is unauthenticated", members["m1"].log.read_text())

        def post(kind, body, content_type="application/json", **headers):
            url = f"{members.peer_url('m1')}/auto-cluster/{kind}"
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            headers["Content-Type"] = content_type
            with opener.open(urllib.request.Request(url, body, headers)) as response:
                return json.load(response)

        self.assertIn(post("status", b"{}")["state"], ("starting", "empty"))
        for arguments in (("status", b"{"), ("change", b"{}"), ("status", b"{}", "text/plain")):
            with self.assertRaises(urllib.error.HTTPError, post, *arguments) as refusal:
                self.assertEqual(400, refusal.code)
        with self.assertRaises(urllib.error.HTTPError, post, "status", b"{}", Origin="null") as refusal:
            self.assertEqual(403, refusal.code)
        self.assertEqual(-SIGTERM, members["m1"].stop())

    def test_startup_timeout_names_the_seeds_or_the_lock_that_it_waited_for(self):
        peers = [f"127.0.0.1:{port}" for port in free_ports(2)]
        options = {"data_dir": self.mktemp(), "address": peers[0], "peers": peers, "timeout": 0.2}
        with self.assertRaisesRegex(MemberError, "waiting for the seeds"), sync.serve(**options):
            pass
        with contextlib.closing(
            LocalFiles().open(DataDirectory(options["data_dir"]).enrollment_lock_path)
        ) as lock:
            lock.lock()
            with self.assertRaisesRegex(MemberError, "uses its data directory"), sync.serve(**options):
                pass

    def test_polling_the_seeds_does_not_log_each_connection(self):
        peers, events = [f"127.0.0.1:{port}" for port in free_ports(2)], []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        with (
            self.assertRaisesRegex(MemberError, "not ready"),
            sync.serve(data_dir=self.mktemp(), address=peers[0], peers=peers, timeout=0.3),
        ):
            pass
        self.assertEqual([], [line for line in map(formatEvent, events) if "ing factory" in line])

    @if_long
    def test_startup_timeout_of_a_learner_names_its_promotion(self):
        seed, other = (f"127.0.0.1:{port}" for port in free_ports(2))
        with (
            sync.serve(data_dir=self.mktemp(), address=seed, peers=[seed]),
            self.assertRaisesRegex(MemberError, "to be promoted"),
            sync.serve(data_dir=self.mktemp(), address=other, peers=[seed], timeout=9),
        ):
            pass

    @if_long
    def test_learner_becomes_ready_once_it_is_promoted(self):
        *seeds, other = (f"127.0.0.1:{port}" for port in free_ports(4))

        async def main():
            async with contextlib.AsyncExitStack() as members:

                def start(address):
                    member = aio.serve(data_dir=self.mktemp(), address=address, peers=seeds, timeout=120)
                    return members.enter_async_context(member)

                await asyncio.gather(*map(start, seeds))
                joined = await start(other)
                self.assertEqual(2, await joined.client.put("key", "value"))

        asyncio.run(main())

    def test_seeds_form_a_cluster_over_mutual_tls(self):
        self.create_cluster(flags=[AUTO, *FAST_ELECTIONS]).start()
        self.assertEqual([False] * 3, [member.isLearner for member in self.members.members().values()])
        self.assertNotIn("is unauthenticated", self.members["m1"].log.read_text())

    @if_long
    def test_cluster_with_users_grows_to_five_and_replaces_each_wiped_member_under_load(self):
        members = self.create_cluster(
            flags=[AUTO, "--bcrypt-cost=4", "--snapshot-count=500", "--snapshot-catchup-entries=50"]
        )
        members.start()
        setup = self.connect(members.servers)
        setup.add_user("root", "secret")
        setup.grant_role("root", "root")
        setup.enable_auth()
        for name in ("m4", "m5"):
            members.make_unlisted(name)
        login = {"user": "root", "password": "secret"}
        acknowledged, stopped = [], Event()

        def write(name, client):
            for number in count():
                with contextlib.suppress(EtcdError):
                    client.put(f"load/{name}-{number}", "x")
                    acknowledged.append(f"load/{name}-{number}".encode())
                if stopped.wait(0.01):
                    return

        clients = {name: self.connect([name], **login) for name in members.servers}
        writers = [Thread(target=write, args=pair) for pair in clients.items()]
        for writer in writers:
            writer.start()
            self.addCleanup(writer.join)
        self.addCleanup(stopped.set)

        def voter_ids(name):
            return {one.name: one.ID for one in clients[name].members() if not one.isLearner}

        for name in ("m4", "m5"):
            members[name].run()
        eventually(lambda: len(voter_ids("m1")) == 5, "five voters")
        for name in members.servers:
            old_ids = voter_ids("m1")
            members.kill(name)
            members.wipe(name)
            members[name].run()
            eventually(lambda name=name: len(voter_ids(name)) == 5, f"{name} to be a voter")
            self.assertEqual([name], [one for one, new in voter_ids(name).items() if new != old_ids[one]])
        stopped.set()
        for writer in writers:
            writer.join()
        self.assertGreater(len(acknowledged), 1000)
        for client in clients.values():
            self.assertLessEqual(set(acknowledged), {item.key for item in client.range(*prefix("load/")).kvs})


@if_long
class EmbeddedMemberTests(ClusterCase):
    """``serve`` runs the third seed, beside two processes."""

    def serve(self, **options):
        members = self.create_cluster(flags=[AUTO], tls=False)
        for name in ("m1", "m2"):
            members[name].run()
        return sync.serve(
            name="m3",
            data_dir=str(members["m3"].data),
            listen_client_urls=f"http://{members['m3'].endpoint}",
            advertise_client_urls=f"http://{members['m3'].endpoint}",
            listen_peer_urls=members.peer_url("m3"),
            initial_advertise_peer_urls=members.peer_url("m3"),
            initial_cluster=members.initial_cluster_flag.partition("=")[2],
            initial_cluster_state="auto",
            timeout=HEALING_SECONDS_MAX,
            **options,
        )

    def test_member_that_finds_damage_is_replaced_and_its_clients_continue(self):
        with self.serve(checksum_verify_interval="2s") as member:
            client, old_id = member.client, member.client.status().header.member_id
            lease = client.lease(60)
            client.put("key", VALUE, lease=lease.id)
            watch, mirror = client.watch("after"), client.mirror("after")
            flip_bit(self.members["m3"].data)
            eventually(lambda: client.status().header.member_id != old_id, "the replacement")
            client.put("after", "1")
            self.assertEqual(b"1", next(iter(watch)).kv.value)
            eventually(lambda: b"after" in mirror.records, "the mirror")
            self.assertEqual(VALUE, client.get("key").value)
            self.assertFalse(lease.is_over)
            with sync.connect(member.url) as remote:
                self.assertEqual(b"1", remote.get("after").value)

    def test_follower_that_an_operator_removes_raises_the_removal(self):
        self.assert_removal_is_raised(leader="m1")

    def test_leader_that_an_operator_removes_raises_the_removal(self):
        self.assert_removal_is_raised(leader="m3")

    def assert_removal_is_raised(self, leader):
        """`Cluster.remove` would not do, because it looks for the leader only among the processes."""

        def is_leading():
            self.members.etcdctl("move-leader", f"{ids[leader]:x}")
            return member.client.status().leader == ids[leader]

        def is_removed():
            self.members.etcdctl("member", "remove", f"{ids['m3']:x}", endpoints=["m1"])
            return "m3" not in self.members.members()

        with self.assertRaises(MemberRemovedError), self.serve() as member:
            ids = {name: self.members.id(name) for name in (leader, "m3")}
            eventually(is_leading, f"{leader} to lead")
            eventually(is_removed, "the removal")
            self.assertRaises(MemberRemovedError, member.wait_stopped, HEALING_SECONDS_MAX)
        self.assertEqual(["m1", "m2"], sorted(self.members.members()))


class ExampleTests(ClusterCase):
    root = ROOT

    def start(self, address):
        example = self.root / "examples" / "replicated_jobs.py"
        command = [sys.executable, example, self.directory / address, address, ",".join(self.addresses)]
        with (self.directory / f"{address}.out").open("w") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=output, env=ENVIRONMENT
            )
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        self.processes[address] = process

    def connect(self, address):
        output = self.directory / f"{address}.out"
        ready = re.compile(r"ready at (\S+)\n")  # with PYTHONUNBUFFERED, the line is written in parts
        eventually(lambda: ready.search(output.read_text()), f"{address} to be ready")
        client = sync.connect(ready.search(output.read_text())[1])
        self.addCleanup(client.close)
        return client

    def submit(self, address, *jobs):
        self.processes[address].stdin.write("".join(f"{job}\n" for job in jobs).encode())
        self.processes[address].stdin.flush()

    @if_long
    def test_jobs_survive_the_loss_of_the_leaders_data(self):
        self.directory, self.processes = Path(self.mktemp()).absolute(), {}
        self.directory.mkdir()
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        for address in self.addresses:
            self.start(address)
        clients = {address: self.connect(address) for address in self.addresses}
        statuses = {address: client.status() for address, client in clients.items()}
        [leader] = [
            address for address, status in statuses.items() if status.leader == status.header.member_id
        ]
        survivor = next(address for address in self.addresses if address != leader)
        self.submit(leader, "before")
        eventually(lambda: clients[survivor].get("done/before"), "the first job")
        for number in range(200):
            clients[survivor].queue("jobs").put(f"job{number}")
        self.processes[leader].kill()
        self.processes[leader].wait()
        shutil.rmtree(self.directory / leader)
        self.start(leader)
        returned = self.connect(leader)
        self.submit(leader, "after")
        eventually(lambda: len(returned.range(*prefix("done/")).kvs) == 202, "every job")
        self.assertEqual({1}, {item.version for item in returned.range(*prefix("done/")).kvs})
        self.assertNotEqual(statuses[leader].header.member_id, returned.status().header.member_id)
