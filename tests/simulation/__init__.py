"""
Whole clusters on a simulated clock, network and disks.  A few seeds of each are marked ``sample``.

Most subpackages are named for the part of ``server/`` that they test.  The modules here are shared by them.
"""

from tests.tiers import extended

tier = extended
