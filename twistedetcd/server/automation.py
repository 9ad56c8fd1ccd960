"""Reports the actions that a member takes without a command: in the log, in metrics and in the console."""

from collections import Counter

from twistedetcd.util.log_events import routine
from twistedetcd.util.logger import Logger

_ROUTINE_ACTIONS = {"compact_history", "defragment", "form_cluster", "join_cluster", "add_learner", "promote"}
"""The actions that a healthy cluster takes too.  The others respond to a fault."""


class AutomaticActions:
    """
    The automatic actions that a member has taken since it started, and those that it is waiting to take.

    An action is named by a constant such as ``transfer_leadership``, which becomes a metric label.

    Attributes:
        counts: How often each action was taken.
        pending: For each action that is waiting, a sentence that says what it waits for.
    """

    _log = Logger()

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.pending: dict[str, str] = {}

    def record(self, action: str, description: str) -> None:
        """Log and count an action that was taken, which is then no longer pending."""
        self.clear_pending(action)
        self.counts[action] += 1
        warn = routine(self._log.warn) if action in _ROUTINE_ACTIONS else self._log.warn
        warn("automatic action {action}: {description}", action=action, description=description)

    def set_pending(self, action: str, description: str) -> bool:
        """Show that an action is waiting. Return whether the description is new, and so worth logging."""
        is_new = self.pending.get(action) != description
        self.pending[action] = description
        self.counts[action] += 0  # Prometheus computes an increase only from an earlier sample.
        return is_new

    def clear_pending(self, action: str) -> None:
        """Stop showing an action as waiting, if it was."""
        self.pending.pop(action, None)
