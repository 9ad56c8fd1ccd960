"""The syntax for a range of seeds, which all simulators share."""

import re
from argparse import ArgumentTypeError

SEEDS_HELP = "run an inclusive range of seeds, such as 1-500 or 1..500, or that many seeds from 0"


def parse_seeds(text: str) -> range:
    """
    Parse ``A-B`` or ``A..B``, which include both ends, or a number of seeds from 0.

    Raises:
        ArgumentTypeError: The text is malformed, or names no seed, which must not pass for a success.
    """
    match = re.fullmatch(r"(?:(-?[0-9]+)(?:-|\.\.))?(-?[0-9]+)", text.strip())
    if match is None:
        raise ArgumentTypeError(f"{text!r} is neither a range such as 1-500 nor a number of seeds")
    first, last = match.groups()
    seeds = range(int(last)) if first is None else range(int(first), int(last) + 1)
    if not seeds:
        raise ArgumentTypeError(f"there is no seed in {text!r}; give a range such as 1-500")
    return seeds
