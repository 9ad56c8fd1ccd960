"""Runs the cases of a scenario in a worker process, beside the member's peers."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

from tests.interop.fork_server import ROOT
from tests.interop.lifecycle_steps.cases import (
    ACTIONS_BY_PHASE,
    SCENARIOS,
    WAIT_SECONDS_MAX,
    Case,
    Outcome,
    Setup,
)
from tests.interop.servers import ENVIRONMENT, READY, Server, free_ports, script, wait_until

STEPS_MAX = 60
"""A phase with more reactor callbacks is mostly waiting, so it is tried at this many of them."""


class Runner:
    """
    Runs cases of one scenario, one at a time.  Call `start` first, and `close` in any event.

    Args:
        directory: Holds the files of all members.
    """

    def __init__(
        self,
        scenario: str,
        directory: str,
        wait_seconds_max: float = WAIT_SECONDS_MAX,
        is_verbose: bool = False,
    ) -> None:
        member_count = 1 if SCENARIOS[scenario].role is None else 3
        self._setup = Setup(
            scenario=scenario,
            directory=str(Path(directory).absolute()),
            client_ports=free_ports(member_count),
            peer_ports=free_ports(member_count),
            wait_seconds_max=wait_seconds_max,
            is_verbose=is_verbose,
        )
        self._peers = [self._create_peer(index) for index in range(1, member_count)]
        self._worker: subprocess.Popen[str] | None = None

    def _create_peer(self, index: int) -> Server:
        options = self._setup.options_of(index)
        home = Path(options["data_dir"]).parent
        home.mkdir(parents=True)
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        return Server(home, [script("twistedetcd"), *flags], self._setup.client_ports[index])

    def start(self) -> None:
        """Start the peers, and let the member create its data directory."""
        for peer in self._peers:
            peer.run()
        for peer in self._peers:
            wait_until(lambda peer=peer: READY in peer.log.read_bytes(), "a peer to serve", peer.log)
        problems = self.run(Case("serve")).problems
        assert not problems, f"the member fails without any action: {problems}"

    def close(self) -> None:
        """End the processes."""
        self._end_worker()
        for peer in self._peers:
            peer.clean_up()

    def run(self, case: Case) -> Outcome:
        """Run one case."""
        if self._worker is None:
            self._worker = subprocess.Popen(
                [sys.executable, "-m", f"{__package__}.worker", json.dumps(asdict(self._setup))],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                cwd=ROOT,
                env=ENVIRONMENT,
                text=True,
            )
        print(json.dumps(asdict(case)), file=self._worker.stdin, flush=True)
        if line := self._worker.stdout.readline():
            outcome = Outcome(**json.loads(line))
        else:
            outcome = Outcome([f"the process ended with status {self._worker.wait()}"])
        if outcome.problems:
            self._end_worker()
        return outcome

    def _end_worker(self) -> None:
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.kill()
            worker.communicate()

    def run_phase(
        self, phase: str, actions: Sequence[str] = (), steps_max: int = STEPS_MAX
    ) -> Iterator[tuple[Case, Outcome]]:
        """Run a phase undisturbed to learn its points, and then with each action at each point."""
        undisturbed = self.run(Case(phase))
        yield Case(phase), undisturbed
        points = [*undisturbed.callbacks, *spread(range(undisturbed.step_count), steps_max)]
        for action in actions or ACTIONS_BY_PHASE[phase]:
            for point in points:
                case = Case(phase, action, point)
                yield case, self.run(case)

    def sample_phase(self, phase: str) -> Iterator[tuple[Case, Outcome]]:
        """Like `run_phase`, but take each action once, and each at a later point than the one before."""
        undisturbed = self.run(Case(phase))
        yield Case(phase), undisturbed
        actions = ACTIONS_BY_PHASE[phase]
        for index, action in enumerate(actions):
            points = undisturbed.callbacks if index % 2 else range(undisturbed.step_count)
            if points:
                case = Case(phase, action, points[index * len(points) // len(actions)])
                yield case, self.run(case)

    def describe(self, case: Case, outcome: Outcome) -> str:
        """Return the problems of a case, after the arguments that repeat it."""
        words = [self._setup.scenario, case.phase]
        if case.point is not None:
            words += [case.action, str(case.point)]
        return f"{shlex.join(words)}: {'; '.join(dict.fromkeys(outcome.problems)) or 'no problem'}"


def spread(items: Sequence, count_max: int) -> list:
    """Return at most ``count_max`` of the items, evenly spaced and beginning with the first."""
    count = min(len(items), count_max)
    return [items[index * len(items) // count] for index in range(count)]
