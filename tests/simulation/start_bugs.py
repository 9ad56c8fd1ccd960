"""Bugs to plant in what a starting, self-managing member does with the calls of its application."""

from contextlib import contextmanager
from functools import partial
from math import inf
from unittest.mock import patch

from tests.simulation.detection import until_detected
from twistedetcd.api.held_calls import HeldCalls
from twistedetcd.runtime.lifecycle.member_run import MemberRun
from twistedetcd.testing.checks import Rule
from twistedetcd.testing.simulation.auto.scenario import AutoSimulation
from twistedetcd.testing.simulation.in_process import NEVER_ENDED, WATCH_REFUSED, Application
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS

MEMBERS = 3
SECONDS = 10.0


def _plant(actions_by_step):
    """Call a function with the run whenever it announces one of these steps."""
    announce = MemberRun._announce

    def announce_and_act(run, awaited):
        announce(run, awaited)
        if awaited in actions_by_step:
            actions_by_step[awaited](run)

    return patch.object(MemberRun, "_announce", announce_and_act)


def _connect_clients(run):
    run.clients.attach(run.opened)


def _hold_calls(run):
    """Take the member from the channels, although they have calls in flight, and set no deadline."""
    for channel in run.clients._channels():
        channel.member = None
        channel.hold(HeldCalls(run._host.reactor, inf, lambda: None))


@contextmanager
def _plant_hold_calls():
    # This bug also refuses watches.  That problem would end a seed before its disaster, where members wait.
    with (
        _plant({"quorum": _connect_clients, "rivals": _hold_calls}),
        patch.object(Application, "_begin_watch", lambda application: None),
    ):
        yield


START_BUGS = {
    "hold-calls": (_plant_hold_calls, NEVER_ENDED),
    "write-to-old-store": (partial(_plant, {"rivals": _connect_clients}), Rule.DURABLE.name),
    "refused-watch": (partial(_plant, {"quorum": _connect_clients}), WATCH_REFUSED),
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
