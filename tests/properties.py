"""
Hypothesis without its limits on wall-clock time, which fail correct tests on a busy machine.

A decorator copies the profile that is loaded when it runs, so tests import the decorators from here.
The ``tests`` package does not load the profile, because most of its processes never need Hypothesis.
"""

from hypothesis import HealthCheck, given, settings  # noqa: TID251

__all__ = ["given", "settings"]

settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")
