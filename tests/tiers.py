"""
The tiers of tests, which decide which ``make`` target runs a test.

A test's tier is the nearest ``tier`` attribute: of its method, its class, its module, or one of its packages.
A tier is also a decorator that sets the attribute.  Tests without one are `quick`.

Only `tests.runner` selects by tier.  Plain trial and pytest run whatever they are given, and skip what they
cannot run.
"""

import os
import sys
from dataclasses import dataclass

LONG = bool(os.environ.get("INTEROP_LONG"))
"""Whether to run the long tests, and more rounds of the others."""
LONG_SKIP = "takes long: set INTEROP_LONG=1"


@dataclass(frozen=True)
class Tier:
    name: str
    command: str

    def __call__(self, test):
        test.tier = self
        return test


quick = Tier("quick", "make test")
"""
Needs only the ``dev`` extra: no other program, no git history, and nothing beside the checkout.

So that ``make test`` takes about two minutes on two cores, a quick test uses at most about 0.1 s of CPU
time.  The exceptions are the three real members, the conformance suites, one sample simulation, and
tests of what differs between platforms, because ``make test-platforms`` runs no extended test.
No quick test uses Hypothesis, whose first use costs each worker several seconds.
"""
sample = Tier("sample", "make test-extended")
"""A few seeds of a simulation, which need only the ``dev`` extra.  ``make test-platforms`` runs them too."""
extended = Tier("extended", "make test-extended")
"""Needs more than the ``dev`` extra, or more CPU time than a quick test may use."""
long = Tier("long", "make test-long")
"""
Takes more than about ten seconds, or tests a tool and not the product.

Mark these with `if_long`, so that every runner omits them.
"""
deploy = Tier("deploy", "make test-deploy")
"""Starts systemd, Docker or a kubelet."""


def if_long(test):
    """Skip a long test unless INTEROP_LONG is set."""
    if not LONG:
        # Unlike with unittest's decorators on a method, trial then skips setUp too.
        test.skip = LONG_SKIP
    return test


def tier_of(case):
    """Return the tier of a loaded test.  With INTEROP_LONG, `if_long` has no effect on it."""
    method = getattr(case, case._testMethodName)
    if any(getattr(owner, "skip", None) == LONG_SKIP for owner in (method, case)):
        return long
    names = type(case).__module__.split(".")
    modules = [sys.modules[".".join(names[:length])] for length in range(len(names), 0, -1)]
    return next((owner.tier for owner in (method, case, *modules) if hasattr(owner, "tier")), quick)
