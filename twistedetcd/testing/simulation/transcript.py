"""The human-readable event log of a simulation."""

from collections import deque

from twistedetcd.testing.clock import SimulatedClock

TRANSCRIPT_LINES_MAX = 200_000
"""Maximum number of transcript lines; older lines are dropped."""


class Transcript:
    """
    A bounded log of a run's most recent events.

    Recording it slows the run but does not change its behavior.

    Args:
        clock: The global simulated clock, used for timestamps.
    """

    def __init__(self, clock: SimulatedClock) -> None:
        self._clock = clock
        self.lines: deque[str] = deque(maxlen=TRANSCRIPT_LINES_MAX)

    def note(self, who: str, text: str) -> None:
        """Append a timestamped line attributed to ``who``."""
        self.lines.append(f"{self._clock.seconds():11.6f} {who:>4} {text}")

    def tail(self, count: int) -> str:
        """Return the last ``count`` lines of the transcript."""
        return "\n".join(list(self.lines)[-count:])
