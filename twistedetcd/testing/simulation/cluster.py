"""A cluster of simulated machines that restarts stopped members automatically."""

from collections.abc import Callable, Mapping, Sequence

from twistedetcd.config import Config, parse
from twistedetcd.errors import MemberError
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.raft.types import Role
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.revision_history import RevisionHistory
from twistedetcd.testing.simulation.world import World

__all__ = ["Cluster", "build_member_config", "founding_configs", "joining_config"]

RESTART_CHECK_INTERVAL_SECONDS = 0.5
"""Interval between attempts to restart stopped members."""


class Cluster:
    """
    The machines of a simulated cluster and their shared revision history.

    Args:
        world: The simulated world.
        configs: The configurations of the initial members.
        flags: Flags of members that join later.

    Attributes:
        machines: One per member. The list is shared with clients and mutated in place.
        added: How many members were added later.
        retired: Machines whose members were removed.
        chronicle: All changes of keys.
    """

    def __init__(self, world: World, configs: Sequence[Config], flags: Sequence[str] = ()) -> None:
        self.world = world
        self.flags = flags
        self.random = world.random("cluster")
        self.chronicle = RevisionHistory(world)
        world.on_assembled.append(self._record_changes)
        self.machines = [self._new_machine(config) for config in configs]
        self.retired: list[Machine] = []
        self.added = 0
        self._allocated_name_count = len(configs)

    def _new_machine(self, config: Config, number: int | None = None) -> Machine:
        return Machine(self.world, config, self.random.random() < 0.7, number, self.entrance)

    def _record_changes(self, process: MemberProcess) -> None:
        self.chronicle.follow(process)

    def next_name(self) -> tuple[str, str]:
        """Allocate the name and peer URL for a new machine."""
        self._allocated_name_count += 1
        return f"m{self._allocated_name_count}", f"http://10.0.0.{self._allocated_name_count}:2380"

    def add(self, config: Config, number: int) -> None:
        """Add a machine for a new member, which starts once a running member has it in its member list."""
        machine = self._new_machine(config, number)
        self.world.note(machine.name, f"is a new machine, for member {number:x}")
        self.machines.append(machine)
        self.added += 1

    def retire(self, machine: Machine) -> None:
        """Drop a removed member's machine from the cluster; its process runs until it detects the removal."""
        machine.note("is retired")
        machine.expected_failure_reason = "it was removed"
        machine.is_restart_disabled = True
        self.machines.remove(machine)
        self.retired.append(machine)

    def entrance(self, machine: Machine) -> JoinInfo:
        """
        Return the member list and cluster ID for a joining member.

        Any running peer can provide them, even before it serves clients.

        Raises:
            MemberError: No running member knows the new member yet.
        """
        for other in self.machines:
            process = other.process
            if other is not machine and process is not None and process.assembly is not None:
                member = process.assembly.member
                joining = member.cluster.member(machine.member_id)
                if joining is not None:
                    joining = joining._replace(name=machine.name)
                    others = [peer for peer in member.cluster.members if peer.id != joining.id]
                    return JoinInfo(joining, tuple(sorted([*others, joining])), member.cluster_id)
        raise MemberError("cannot fetch the member list from any peer")

    def start(self) -> None:
        """Start all members, and periodically restart any that is down, unless its restart is disabled."""
        self.start_stopped_members()
        self.world.clock.callLater(RESTART_CHECK_INTERVAL_SECONDS, self.start)

    def start_stopped_members(self) -> None:
        """Start each member that is down, unless its restart is disabled."""
        for machine in self.machines:
            if machine.process is None and not machine.is_restart_disabled:
                machine.start()

    def leader(self) -> Machine | None:
        """Return the machine of the leader with the highest term, or ``None``."""
        leaders = []
        for machine in self.machines:
            process = machine.process
            if process is not None and process.is_serving and process.assembly is not None:
                raft = process.assembly.member.node.raft
                if raft.role is Role.LEADER:
                    leaders.append((raft.term, machine))
        return max(leaders, key=lambda leader: leader[0])[1] if leaders else None

    @property
    def term(self) -> int:
        """The highest Raft term of any running member."""
        lives = [machine.process for machine in self.machines]
        assemblies = [
            process.assembly for process in lives if process is not None and process.assembly is not None
        ]
        return max((assembly.member.node.raft.term for assembly in assemblies), default=0)

    def voters(self) -> list[Machine]:
        """Return the machines of the voting members in the leader's configuration."""
        leader = self.leader()
        assert leader is not None and leader.process is not None and leader.process.assembly is not None
        voters = leader.process.assembly.member.node.raft.status().configuration.voters
        return [machine for machine in self.machines if machine.member_id in voters]

    def recovered(self) -> bool:
        """Return whether there is a leader and every member is serving clients."""
        return self.leader() is not None and all(machine.is_serving for machine in self.machines)

    def wait_until(self, so: Callable[[], bool], seconds: float) -> bool:
        """Advance simulated time until ``so()`` is true; return false on timeout."""
        clock = self.world.clock
        until = clock.seconds() + seconds
        while not so():
            if clock.seconds() >= until:
                return False
            clock.run_until(min(clock.seconds() + 0.05, until))
        return True


def founding_configs(count: int, *flags: str) -> list[Config]:
    """
    Return the configurations of a new cluster's members, named ``m1``, ``m2`` and so on.

    Args:
        count: Number of members.
        flags: Additional flags for every member.
    """
    urls = {f"m{number}": f"http://10.0.0.{number}:2380" for number in range(1, count + 1)}
    return [build_member_config(name, url, urls, *flags) for name, url in urls.items()]


def joining_config(name: str, url: str, others: Mapping[str, str], *flags: str) -> Config:
    """
    Return the configuration of a member that joins an existing cluster.

    Args:
        name: Its name.
        url: Its peer URL.
        others: The existing members' peer URLs, by name.
        flags: Additional flags.
    """
    return build_member_config(name, url, {**others, name: url}, "--initial-cluster-state=existing", *flags)


def build_member_config(name: str, url: str, urls: Mapping[str, str], *flags: str) -> Config:
    """Return the configuration of the member at ``url``, whose ``--initial-cluster`` lists ``urls``."""
    members = ",".join(f"{peer_name}={peer_url}" for peer_name, peer_url in urls.items())
    arguments = [
        f"--name={name}",
        f"--data-dir=/var/lib/{name}",
        f"--listen-peer-urls={url}",
        f"--initial-advertise-peer-urls={url}",
        f"--listen-client-urls={url[:-1]}9",
        f"--advertise-client-urls={url[:-1]}9",
        f"--initial-cluster={members}",
        *flags,
    ]
    return parse(arguments, {}, lambda path: b"")
