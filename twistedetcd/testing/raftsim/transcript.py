"""A line-based log of simulator events and Raft trace output."""


class Transcript:
    """The optional event log of one run; recording it does not affect the simulation."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._step_number = 0

    def begin_step(self, number: int) -> None:
        """Label subsequent lines with step ``number``."""
        self._step_number = number

    def add_transcript_line(self, text: str) -> None:
        """Record a simulator event."""
        self.lines.append(f"{self._step_number:5} {text}")

    def trace(self, level: str, text: str, /, **fields: object) -> None:
        """Record a Raft event; this is the ``trace`` hook of `twistedetcd.raft.config.Config`."""
        self.lines.append(f"{self._step_number:5}     {level} {text.format(**fields)}")

    def tail(self, count: int) -> str:
        """Return the last ``count`` lines of the transcript as one string."""
        return "\n".join(self.lines[-count:])
