"""Bugs to plant in what a starting, self-managing member does with the calls of its application."""

from math import inf
from unittest.mock import patch

from tests.simulation.detection import until_detected
from twistedetcd.api.held_calls import HeldCalls
from twistedetcd.runtime.lifecycle.member_run import MemberRun
from twistedetcd.testing.checks import Rule
from twistedetcd.testing.simulation.auto.scenario import AutoSimulation
from twistedetcd.testing.simulation.in_process import NEVER_ENDED
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS

MEMBERS = 3
SECONDS = 10.0


def _plant(on_rivals):
    """Connect the clients as soon as the member is open, and call a function when it waits for rivals."""
    announce = MemberRun._announce

    def announce_and_connect(run, awaited):
        announce(run, awaited)
        if awaited == "quorum":
            run.clients.attach(run.opened)
        elif awaited == "rivals":
            on_rivals(run)

    return patch.object(MemberRun, "_announce", announce_and_connect)


def hold_calls_without_a_deadline():
    """Take the member from the channels, although they have calls in flight, and hold the later calls."""

    def hold_calls(run):
        for channel in run.clients._channels():
            channel.member = None
            channel.hold(HeldCalls(run._host.reactor, inf, lambda: None))

    return _plant(hold_calls)


def write_to_the_old_store_of_a_rival():
    return _plant(lambda run: None)


START_BUGS = {
    "hold-calls": (hold_calls_without_a_deadline, NEVER_ENDED),
    "write-to-old-store": (write_to_the_old_store_of_a_rival, Rule.DURABLE.name),
}
"""Each bug, and a text of the problem that it must cause."""


def catches(name, seed):
    """Return whether a seed of ``--auto`` reports the problem of a planted bug."""
    plant, text = START_BUGS[name]
    with plant():
        simulation = AutoSimulation(seed, MEMBERS, tuple(FAULT_KINDS), transcript=False)
        with until_detected(text):
            simulation.run(SECONDS)
    return any(text in problem for problem in simulation.world.problems)
