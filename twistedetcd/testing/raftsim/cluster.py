"""The members of a Raft simulation, and message delivery between them."""

from random import Random

from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
)
from twistedetcd.testing.raftsim.asyncmember import AsyncStorageMember
from twistedetcd.testing.raftsim.disk import placeholder_snapshot_data
from twistedetcd.testing.raftsim.history import RaftHistory
from twistedetcd.testing.raftsim.member import Member
from twistedetcd.testing.raftsim.profile import SimulationProfile
from twistedetcd.testing.raftsim.syncmember import SyncMember
from twistedetcd.testing.raftsim.transcript import Transcript
from twistedetcd.testing.raftsim.world import SharedState

ALLOCATED_MEMBER_IDS_MAX = 9
"""Maximum number of member IDs in a run; at most seven are in the configuration at once."""

CLUSTER_SIZE_MAX = 7

_DELIVERIES_PER_ROUND_MAX = 300
"""Maximum messages delivered in one fault-free round."""

_DELIVERY_REPORT_TYPES = (MessageType.UNREACHABLE, MessageType.SNAP_STATUS)


class Cluster:
    """
    A simulated Raft cluster.

    Attributes:
        random: The run's only source of randomness.
        profile: The run's settings and fault rates.
        shared_state: The state shared by all members.
        members: Every member by ID, including crashed and removed ones.
    """

    def __init__(self, random: Random, profile: SimulationProfile, transcript: Transcript | None) -> None:
        self.random, self.profile = random, profile
        initial_members = tuple(range(1, profile.initial_members + 1))
        base = _build_bootstrap_entries(initial_members) if profile.bootstrap else [Entry(1, 1)]
        self.shared_state = SharedState(
            random, profile, RaftHistory(base, ConfState(initial_members)), transcript
        )
        self.members: dict[int, Member] = {}
        for id in initial_members:
            member = self._new_member(id)
            if profile.bootstrap:
                member.bootstrap(initial_members)
            else:
                _store_initial_snapshot(member, ConfState(initial_members))
                member.start()
        self._generated_payload_count = 0

    def _new_member(self, id: int) -> Member:
        kind = AsyncStorageMember if self.profile.async_storage else SyncMember
        member = self.members[id] = kind(id, self.shared_state)
        return member

    def start_new_member(self) -> int:
        """Start a new member with an empty disk; return its id."""
        id = len(self.members) + 1
        self._new_member(id).start()
        return id

    def next_unique_payload(self, kind: str) -> bytes:
        """Return a unique payload for a proposal or a read context."""
        self._generated_payload_count += 1
        return b"%s%d" % (kind.encode(), self._generated_payload_count)

    @property
    def configuration(self) -> ConfState:
        """The newest configuration that any member has applied."""
        return self.shared_state.history.configuration_at(self.shared_state.history.highest_commit_index)

    def running_members(self) -> list[Member]:
        """Return the running members."""
        return [member for member in self.members.values() if member.node is not None]

    def crashed_members(self) -> list[Member]:
        """Return the crashed members."""
        return [member for member in self.members.values() if member.node is None]

    def leader(self) -> Member | None:
        """Return the running leader with the highest term, if any."""
        leaders = [
            (member.node.term, member.id)
            for member in self.running_members()
            if member.node and member.is_leader
        ]
        return self.members[max(leaders)[1]] if leaders else None

    def process_member_work(self, member: Member) -> None:
        """Let a member perform all of its pending work or, at random, only part of it."""
        if self.random.random() < self.profile.finish_work_probability:
            member.process_ready_until_idle()
            return
        for _ in range(self.random.randint(0, 3)):
            if member.node is not None and member.has_runnable_step():
                member.process_ready_step()

    def deliver(self, message: Message) -> None:
        """Deliver a message, or drop it if the recipient is down."""
        member = self.members.get(message.to)
        if member is not None and member.node is not None:
            member.receive(message)
            self.process_member_work(member)
        elif message.type not in _DELIVERY_REPORT_TYPES:
            self.shared_state.network.drop_message(message)

    def run_fault_free_round(self) -> None:
        """Run a fault-free round: tick all members, deliver messages in order, and process every Ready."""
        for member in self.running_members():
            member.is_disk_stalled = member.is_withholding_storage_responses = False
            member.tick()
            member.process_ready_until_idle()
        self.deliver_without_faults()

    def deliver_without_faults(self) -> None:
        """Deliver all in-flight Raft messages in order, and process every resulting Ready."""
        for _ in range(_DELIVERIES_PER_ROUND_MAX):
            if not len(self.shared_state.network):
                break
            message = self.shared_state.network.take_next_message(fault_free=True)
            if message is not None:
                self.deliver(message)
                member = self.members.get(message.to)
                if member is not None:
                    member.process_ready_until_idle()

    def request_read_index(self, member: Member, context: bytes) -> None:
        """Send a ReadIndex request to a member; reusing a context counts as a retry."""
        member.add_transcript_line("asks to read {}", context)
        self.shared_state.history.record_read_start(context)
        member.call_raft_and_check(lambda node: node.read_index(context))
        self.process_member_work(member)


def _build_bootstrap_entries(initial_members: tuple[int, ...]) -> list[Entry]:
    entries = []
    for index, member_id in enumerate(initial_members, 1):
        kind, data = encode_conf_change(ConfChange(0, ConfChangeType.ADD_NODE, member_id))
        entries.append(Entry(1, index, data, kind))
    return entries


def _store_initial_snapshot(member: Member, configuration: ConfState) -> None:
    """Bootstrap a member's disk in the recommended way, with a snapshot that holds the configuration."""
    durable = member.disk.durable_storage
    durable.append([Entry(1, 1)])
    durable.create_snapshot(1, configuration, placeholder_snapshot_data(1))
    durable.compact(1)
    durable.set_hard_state(HardState(1, 0, 1))
