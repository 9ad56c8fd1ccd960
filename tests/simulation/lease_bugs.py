"""Bugs to plant in the hand-over of lease deadlines. Each lets a lease expire before its promised time."""

from tests.simulation.detection import until_detected
from tests.simulation.storage_bugs import edit_method
from twistedetcd.lease.lessor import Lessor
from twistedetcd.server.leases.hand_over import HandOver
from twistedetcd.testing.simulation.hand_overs.scenario import HandOverSimulation

MEMBERS = 3
SECONDS = 30.0
BROKEN_PROMISE = "promised it until"
OWN_LEASE = "lease.own_epoch = self._primary_epoch"


def accept_deadlines_of_any_earlier_term():
    return edit_method(HandOver, "_receive", "+ 1 != self.term", ">= self.term")


def shorten_a_lease_that_was_granted_again():
    return edit_method(Lessor, "grant", OWN_LEASE, "pass")


def shorten_a_renewed_lease():
    return edit_method(Lessor, "renew", OWN_LEASE, "pass")


LEASE_BUGS = {
    "wrong-term": accept_deadlines_of_any_earlier_term,
    "regranted-lease": shorten_a_lease_that_was_granted_again,
    "ignored-renewal": shorten_a_renewed_lease,
}


def catches(name, seed):
    """Return whether a seed with a planted bug reports a deadline that breaks a promise."""
    with LEASE_BUGS[name]():
        simulation = HandOverSimulation(seed, MEMBERS)
        with until_detected(BROKEN_PROMISE):
            simulation.run(SECONDS)
    return any(BROKEN_PROMISE in problem for problem in simulation.world.problems)
