"""A cluster with one member on each host of a `benchmarks.harness.links.Network`, and mutual peer TLS."""

from collections.abc import Sequence
from pathlib import Path

from benchmarks.client.blocking import Client
from benchmarks.client.messages import MOVE_LEADER, STATUS
from benchmarks.harness.certificate import make_certificate
from benchmarks.harness.links import Network, address
from benchmarks.harness.processes import ChildProcesses
from benchmarks.harness.programs import MemberConfig, Program
from benchmarks.harness.servers import Server, find_leader
from twistedetcd.pb.rpc_pb2 import MoveLeaderRequest, StatusResponse

CLIENT_PORT, PEER_PORT = 2379, 2380


class LinkedServer(Server):
    """A member on a host. Its clients connect from the same host, so only peer traffic crosses the links."""

    def __init__(
        self, children: ChildProcesses, program: Program, config: MemberConfig, network: Network, host: int
    ) -> None:
        self.host = host
        self._network = network
        super().__init__(children, program, config)

    def launch(self) -> None:
        with self._network.inside(self.host):
            super().launch()

    def connect(self) -> Client:
        with self._network.inside(self.host):
            return super().connect()

    def take_leadership(self) -> None:
        """Make this member the leader."""
        member_id = StatusResponse.FromString(self.client.call(STATUS, b"")).header.member_id
        find_leader(self).client.call(MOVE_LEADER, MoveLeaderRequest(targetID=member_id).SerializeToString())


def start_linked_cluster(
    children: ChildProcesses,
    network: Network,
    programs: Sequence[Program],
    directory: Path,
    client_tls: bool = False,
) -> list[LinkedServer]:
    """
    Start one of the programs on each host, and return the members once they serve. The first one leads.

    With ``client_tls``, clients use mutual TLS too.
    """
    certificate = make_certificate(directory, ["127.0.0.1", *map(address, network.hosts)])
    if client_tls:
        programs = [program.with_client_auth(certificate) for program in programs]
    cluster = ",".join(f"m{host}=https://{address(host)}:{PEER_PORT}" for host in network.hosts)
    members = []
    for host, program in zip(network.hosts, programs, strict=True):
        config = MemberConfig(f"m{host}", directory / f"m{host}", CLIENT_PORT, PEER_PORT, cluster)
        config = config._replace(peer_address=address(host), peer_certificate=certificate)
        if client_tls:
            config = config._replace(certificate=certificate)
        members.append(LinkedServer(children, program, config, network, host))
    for member in members:
        member.peers = [peer for peer in members if peer is not member]
        member.wait_until_ready()
    members[0].take_leadership()
    return members
