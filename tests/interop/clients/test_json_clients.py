"""Third-party JSON clients get the same results as with etcd: etcd3gw, tooz, txaioetcd and Patroni."""

import json
import ssl
import urllib.request
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clusters import FAST_ELECTIONS, Members
from tests.interop.jsonclients import Program
from tests.interop.servers import CALL_SECONDS_MAX, Server, our_server, wait_until
from tests.tiers import if_long

EXPECTED: dict[str, Any] = {
    "etcd3gw": {
        "keys": ["1", "1", True, []],
        "watch": ["1", "2", "gone"],
        "lease": [60, True, True, []],
        "lock": [True, False, True, True, True],
        "txn": [True, False, 1],
    },
    "tooz": {
        "group": [["one", "two"], "able", [["joined", "two"], ["left", "two"]]],
        "lock": [True, False, True, True, True, True],
    },
    "txaioetcd": {
        "keys": [["1"], 1, []],
        "watch": ["/1", "/2/3", "/1"],
        "lease": [True, ["1"], []],
        "txn": [1, "1"],
    },
    "patroni": {
        "begin": [True, False, "17"],
        "lead": [True, False, "one", ["one", "two"], True],
        "follow": [True, True, "two"],
        "end": [True, True],
    },
}
"""What each step of each program returns; the same with etcd 3.5."""
ROOT = ("root", "hidden")


class ClientTests(SynchronousTestCase):
    """Each client with a single member."""

    def run_steps(self, client: str) -> None:
        """Run a client's steps once."""
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        program = Program(client, [("127.0.0.1", server.port)])
        self.addCleanup(program.end)
        server.start()
        program.start_steps("once")
        self.assertEqual(EXPECTED[client], program.results())

    def test_etcd3gw_keys_watches_leases_locks_and_transactions_work(self) -> None:
        self.run_steps("etcd3gw")

    @if_long
    def test_tooz_groups_and_locks_work(self) -> None:
        self.run_steps("tooz")

    def test_txaioetcd_keys_watches_leases_and_transactions_work(self) -> None:
        self.run_steps("txaioetcd")

    @if_long
    def test_patroni_elects_one_leader_and_fails_over(self) -> None:
        self.run_steps("patroni")


class ClientTLSMembers(Members):
    """A cluster with optional client TLS."""

    def __init__(self, directory: str, names: list[str], tls: bool) -> None:
        self.with_tls = tls
        super().__init__(directory, names, FAST_ELECTIONS, tls=False)

    def make(self, name: str, *flags: str) -> Server:
        if not self.with_tls:
            return super().make(name, *flags)
        cert_file, key_file = self.authority.issue(name, ["127.0.0.1"])
        url = f"https://127.0.0.1:{self.ports[name].client}"
        files = (f"--cert-file={cert_file}", f"--key-file={key_file}")
        return super().make(
            name, f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *files, *flags
        )


@if_long
class ClusterTests(SynchronousTestCase):
    """All clients at once."""

    def post(self, member: str, path: str, **fields: Any) -> Any:
        """Call a method as JSON."""
        scheme = "https" if self.members.with_tls else "http"
        request = urllib.request.Request(
            f"{scheme}://{self.members[member].endpoint}/v3/{path}", json.dumps(fields).encode()
        )
        context = ssl.create_default_context(cafile=self.members.authority.ca_file)
        handlers = (urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        with urllib.request.build_opener(*handlers).open(request, timeout=CALL_SECONDS_MAX) as response:
            return json.load(response)

    def leader(self) -> str:
        """Wait for a leader and return its name."""
        found: list[str] = []

        def has_leader() -> bool:
            for name in self.members.live:
                status = self.post(name, "maintenance/status")
                if status.get("leader") == status["header"]["member_id"]:
                    found.append(name)
            return bool(found)

        wait_until(has_leader, "a leader")
        return found[0]

    def run_steps(self, count: int, tls: bool, users: bool) -> None:
        """Run the steps; with several members, run them again while the leader is killed."""
        self.members = ClientTLSMembers(self.mktemp(), [f"m{number}" for number in range(1, count + 1)], tls)
        self.addCleanup(self.members.clean_up)
        self.members.start()
        leader = self.leader()
        if users:
            name, password = ROOT
            self.post(leader, "auth/user/add", name=name, password=password)
            self.post(leader, "auth/role/add", name=name)
            self.post(leader, "auth/user/grant", user=name, role=name)
            self.post(leader, "auth/enable")
        others = [name for name in self.members.servers if name != leader]
        hosts = [("127.0.0.1", self.members[name].port) for name in [*others, leader]]
        programs = [
            Program(client, hosts, self.members.authority.ca_file if tls else "", ROOT if users else ("", ""))
            for client in EXPECTED
            if not users or client != "txaioetcd"  # it has none
        ]
        for program in programs:
            self.addCleanup(program.end)
            program.start_steps("before")
        for program in programs:
            self.assertEqual(EXPECTED[program.client], program.results(), program.client)
        if others:
            for program in programs:
                program.start_steps("meanwhile", 60)
            self.members.kill(leader)
            for program in programs:
                self.assertEqual(EXPECTED[program.client], program.results(), program.client)

    def test_clients_work_with_one_member_with_and_without_auth(self) -> None:
        for users in (False, True):
            self.run_steps(1, False, users)

    def test_clients_work_with_one_tls_member_with_and_without_auth(self) -> None:
        for users in (False, True):
            self.run_steps(1, True, users)

    def test_clients_survive_leader_loss(self) -> None:
        self.run_steps(3, False, False)

    def test_clients_survive_leader_loss_with_auth(self) -> None:
        self.run_steps(3, False, True)

    def test_clients_survive_leader_loss_with_tls(self) -> None:
        self.run_steps(3, True, False)

    def test_clients_survive_leader_loss_with_tls_and_auth(self) -> None:
        self.run_steps(3, True, True)
