"""
Fuzzers for the parsers of external input.

``python -m scripts.fuzz`` runs the targets registered in ``targets.py``. A failure prints the
seed that replays it. Cases depend only on the seed: there is no coverage guidance or corpus. Changing how a
target generates cases changes the meaning of existing seeds.
"""
