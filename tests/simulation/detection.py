"""Ends a simulation with an injected bug as soon as a check has detected that bug."""

from contextlib import contextmanager, suppress
from unittest.mock import patch

from twistedetcd.testing.simulation.world import World


class _DetectedError(Exception):
    pass


def _interrupt():
    raise _DetectedError


@contextmanager
def until_detected(*texts):
    """Leave the block early, without an error, once a simulation reports a problem with one of the texts."""
    report = World.problem

    def problem(world, who, text):
        report(world, who, text)
        if any(wanted in text for wanted in texts):
            # The reporter may be a member, which would catch the exception. The global clock does not.
            world.clock.callLater(0, _interrupt)

    with patch.object(World, "problem", problem), suppress(_DetectedError):
        yield


@contextmanager
def until_faults_end(simulation):
    """Leave the block when a simulation's faults end, which halves the time. A whole run catches no less."""
    with patch.object(simulation, "_wait_for_cluster_recovery", _interrupt), suppress(_DetectedError):
        yield
