"""Whole clusters on a simulated clock, network and disks.  A sample of each simulation is marked quick."""

from tests.tiers import extended

tier = extended
