"""The fuzzing loop, which seeds each case separately, and helpers that mutate input."""

import random
import traceback
from collections.abc import Callable
from typing import NamedTuple

FuzzTarget = Callable[[random.Random], object]
"""A function that generates and runs one fuzz case; any exception is a failure."""


class FuzzFailure(NamedTuple):
    """
    A failed fuzz case.

    Attributes:
        target: The target's name.
        seed: Replays the case.
        report: The traceback.
    """

    target: str
    seed: int
    report: str


def run(
    name: str, target: FuzzTarget, seed: int, should_run_another_case: Callable[[int], bool]
) -> tuple[int, FuzzFailure | None]:
    """
    Run fuzz cases until one fails or ``should_run_another_case`` returns false.

    Args:
        name: The target's name.
        target: Tries one case.
        seed: The first case's seed, incremented for each further case.
        should_run_another_case: Takes the number of completed cases and returns whether to continue.

    Returns:
        The number of cases run, and the failure, if any.
    """
    cases = 0
    while should_run_another_case(cases):
        try:
            target(random.Random(f"{name} {seed + cases}"))
        except Exception:
            return cases + 1, FuzzFailure(name, seed + cases, traceback.format_exc())
        cases += 1
    return cases, None


def mutate_bytes(rng: random.Random, data: bytes, changes_max: int = 4) -> bytes:
    """Return ``data`` with a few random bytes changed, deleted, inserted or duplicated."""
    found = bytearray(data)
    for _ in range(rng.randint(0, changes_max)):
        at = rng.randint(0, len(found))
        change = rng.randrange(4)
        if change == 0 and at < len(found):
            found[at] ^= 1 << rng.randrange(8)
        elif change == 1:
            del found[at : at + rng.randint(1, 4)]
        elif change == 2:
            found[at:at] = rng.randbytes(rng.randint(1, 4))
        else:
            found[at:at] = found[at : at + rng.randint(1, 16)]
    return bytes(found)


def split_into_random_chunks(rng: random.Random, data: bytes) -> list[bytes]:
    """Split ``data`` at random offsets."""
    cuts = sorted(rng.randint(0, len(data)) for _ in range(rng.randint(0, 8)))
    return [data[start:stop] for start, stop in zip([0, *cuts], [*cuts, len(data)], strict=True)]
