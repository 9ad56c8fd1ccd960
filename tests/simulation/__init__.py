"""
Whole clusters on a simulated clock, network and disks.  A sample of each simulation is marked quick.

Most subpackages are named for the part of ``server/`` that they test.  The modules here are shared by them.
"""

from tests.tiers import extended

tier = extended
