"""The simulation loop: run a seed's random actions, then heal the cluster and check liveness."""

from bisect import bisect
from collections import Counter
from dataclasses import dataclass
from itertools import accumulate
from random import Random

from twistedetcd.raft.types import ConfState
from twistedetcd.testing.raftsim.actions import ACTION_BY_NAME
from twistedetcd.testing.raftsim.cluster import Cluster
from twistedetcd.testing.raftsim.history import is_quorum
from twistedetcd.testing.raftsim.member import Member
from twistedetcd.testing.raftsim.profile import random_profile
from twistedetcd.testing.raftsim.rules import Invariant, InvariantViolationError
from twistedetcd.testing.raftsim.transcript import Transcript

DEFAULT_STEP_COUNT = 1000
"""How many steps a seed runs by default."""

RECOVERY_ELECTION_TIMEOUTS_MAX = 60
"""Election timeouts in which a healed cluster must make progress."""


@dataclass(frozen=True)
class SimulationResult:
    """
    The result of simulating one seed.

    Attributes:
        seed: The seed.
        step: The last step reached; the healing phase counts as one extra step.
        violation: The invariant violation, or ``None`` if there was none.
        coverage: How often each of `twistedetcd.testing.raftsim.world.COVERAGE_COUNTER_NAMES` happened.
        transcript: The event log, if one was recorded.
    """

    seed: int
    step: int
    violation: InvariantViolationError | None
    coverage: Counter[str]
    transcript: Transcript | None

    def describe(self, lines: int = 60) -> str:
        """Format the end of the transcript, followed by the seed, the step and any violation."""
        tail = self.transcript.tail(lines) if self.transcript is not None else ""
        return f"{tail}\nseed {self.seed}, step {self.step}: {self.violation or 'no invariant was violated'}"


class Simulation:
    """One seeded run of random actions against a Raft cluster."""

    def __init__(self, seed: int, transcript: Transcript | None = None) -> None:
        """
        Args:
            seed: The random seed, which determines the entire run.
            transcript: Records the run's events, if given.
        """
        self.seed, self.transcript = seed, transcript
        self.random = Random(seed)
        self.profile = random_profile(self.random)
        if transcript is not None:
            transcript.add_transcript_line(str(self.profile))
        self.cluster = Cluster(self.random, self.profile, transcript)
        self._action_functions = [ACTION_BY_NAME[name] for name in self.profile.weights]
        self._cumulative_action_weights = list(accumulate(self.profile.weights.values()))
        self.step_number = 0

    def step(self) -> None:
        """Perform one action, chosen at random by weight."""
        self.step_number += 1
        if self.transcript is not None:
            self.transcript.begin_step(self.step_number)
        self._action_functions[
            bisect(
                self._cumulative_action_weights, self.random.random() * self._cumulative_action_weights[-1]
            )
        ](self.cluster)

    def heal(self) -> None:
        """
        Start all members, deliver every message, and wait until the cluster makes progress.

        Raises:
            InvariantViolationError: No leader was elected, or a new proposal did not reach all members.
        """
        self.step_number += 1
        if self.transcript is not None:
            self.transcript.begin_step(self.step_number)
            self.transcript.add_transcript_line("heals")
        cluster = self.cluster
        cluster.shared_state.network.heal()
        cluster.shared_state.network.discard_delayed_messages()
        for member in cluster.crashed_members():
            member.start()
        leader: Member | None = None
        timeout = self.profile.raft["election_ticks"]
        for tick in range(RECOVERY_ELECTION_TIMEOUTS_MAX * timeout):
            cluster.run_fault_free_round()
            leader = cluster.leader()
            if self._have_members_converged():
                return
            if leader is not None and not (tick + 1) % timeout:
                if any(leader.id in ids for ids in cluster.configuration[:4]):
                    _repropose_on_leader(leader, cluster.next_unique_payload("healed"))
                else:
                    # A removed leader would stay leader and drop all proposals, so stop its process.
                    leader.crash()
        if not self._is_known_liveness_limit():
            text = f"no progress under {cluster.configuration}"
            raise InvariantViolationError(
                Invariant.LIVENESS, text if leader is None else f"{text}, led by {leader.id}"
            )
        cluster.shared_state.coverage["stranded"] += 1

    def _is_known_liveness_limit(self) -> bool:
        """
        Return whether a known Raft liveness limit involving removed or demoted members explains a stall.

        1. Without PreVote and CheckQuorum, such members can raise a learner's term unnoticed by the leader.
        2. A voter that missed the change still needs their votes, which they refuse if their logs are longer.
           This happens when a leader steps down or crashes on its own removal.
        3. Without PreVote, one that missed its removal keeps raising a lagging voter's term.  That voter
           ignores the only one that could win, whose term is lower (dissertation, 4.2.3).
        4. Without PreVote, a lagging voter that knows only removed members raises its own term in that way.
           It never asks the only one that could win, which therefore does not learn of that term.
        """
        raft, newest = self.profile.raft, self.cluster.configuration
        if not raft["pre_vote"] and not raft["check_quorum"]:
            return True
        if all(self.cluster.members[voter].configuration == newest for voter in newest.voters):
            return False
        members = self.cluster.running_members()
        terms = {member.id: member.node.term for member in members if member.node is not None}
        lowest_voter_term = min(terms.get(voter, 0) for voter in newest.voters)
        is_disrupted = any(
            _is_voter(member.id, member.configuration)
            and not _is_voter(member.id, newest)
            and terms[member.id] > lowest_voter_term
            for member in members
        )
        voters_now = [member for member in members if member.id in newest.voters]
        outruns_unknown_voter = any(
            _is_voter(voter.id, voter.configuration)
            and not _is_voter(other.id, voter.configuration)
            and terms[voter.id] > terms[other.id]
            for voter in voters_now
            for other in voters_now
        )
        if (is_disrupted or outruns_unknown_voter) and not raft["pre_vote"] and self.cluster.leader() is None:
            return True
        for candidate in members:
            voters = [
                member.id for member in members if candidate.last_term_and_index >= member.last_term_and_index
            ]
            configuration = candidate.configuration
            if _is_voter(candidate.id, configuration) and is_quorum(configuration, voters):
                return False
        return True

    def _have_members_converged(self) -> bool:
        """Return whether all configured members have applied an entry proposed after healing."""
        history, configuration = self.cluster.shared_state.history, self.cluster.configuration
        proposed = history.committed_entry_at(history.highest_commit_index)
        if proposed is None or not proposed.data.startswith(b"healed") or configuration.auto_leave:
            return False
        ids = {id: None for part in configuration[:4] for id in part}
        return all(
            self.cluster.members[id].state_machine.applied_index == history.highest_commit_index for id in ids
        )


def _is_voter(member: int, configuration: ConfState) -> bool:
    return member in (*configuration.voters, *configuration.voters_outgoing)


def _repropose_on_leader(leader: Member, data: bytes) -> None:
    leader.call_raft_and_check(lambda node: node.propose([data]))
    leader.process_ready_until_idle()


def run(seed: int, steps: int = DEFAULT_STEP_COUNT, *, transcript: bool = False) -> SimulationResult:
    """
    Simulate one seed to completion, or to the first invariant violation.

    Args:
        seed: The seed.
        steps: How many steps before the cluster is healed.
        transcript: Whether to record a transcript, which is slower but does not affect the run.
    """
    recorder = Transcript() if transcript else None
    simulation: Simulation | None = None
    violation: InvariantViolationError | None = None
    try:
        simulation = Simulation(seed, recorder)
        for _ in range(steps):
            simulation.step()
        simulation.heal()
    except InvariantViolationError as error:
        violation = error
    except Exception as error:
        violation = InvariantViolationError(
            Invariant.NO_UNEXPECTED_EXCEPTION, f"{type(error).__name__}: {error}"
        )
        violation.__cause__ = error
    step = simulation.step_number if simulation is not None else 0
    coverage = simulation.cluster.shared_state.coverage if simulation is not None else Counter[str]()
    return SimulationResult(seed, step, violation, coverage, recorder)
