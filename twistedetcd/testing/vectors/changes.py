"""Test vectors for Raft configuration changes."""

from twistedetcd.raft.confchange import ConfChanger
from twistedetcd.raft.describe import describe
from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.progress import Inflights, Progress
from twistedetcd.raft.types import ConfState
from twistedetcd.testing.vectors.proposing import parse_conf_changes
from twistedetcd.testing.vectors.syntax import CommandError, Directive, VectorError, parse_boolean_argument

COMMANDS = frozenset({"simple", "enter-joint", "leave-joint"})


class ConfChangeRunner:
    """The runner for one file of configuration change directives."""

    def __init__(self) -> None:
        self._conf_state = ConfState()
        self._progress_by_member: dict[int, Progress] = {}
        self._empty_inflight_window = Inflights(10)
        self._last_log_index = 0

    def run_directive(self, directive: Directive) -> str:
        """Apply a change and return the new configuration and member progress, or the error text."""
        try:
            return self._apply_conf_change(directive)
        except (CommandError, ConfChangeError, InvariantError) as error:
            return str(error)
        finally:
            self._last_log_index += 1

    def _apply_conf_change(self, directive: Directive) -> str:
        changes = parse_conf_changes(directive.input)
        changer = ConfChanger(
            self._conf_state, self._progress_by_member, self._last_log_index, self._empty_inflight_window
        )
        if directive.command == "simple":
            changer.simple(changes)
        elif directive.command == "enter-joint":
            auto_leave = [
                parse_boolean_argument(value) for key, value in directive.options() if key == "autoleave"
            ]
            if len(auto_leave) > 1:
                raise VectorError("enter-joint takes one autoleave argument")
            changer.enter_joint(changes, auto_leave=any(auto_leave))
        elif directive.command == "leave-joint":
            if changes:
                raise CommandError("this command takes no input")
            changer.leave_joint()
        else:
            raise CommandError("unknown command")
        self._conf_state, self._progress_by_member = changer.result()
        lines = [describe(self._conf_state)]
        lines += [f"{member}: {progress}" for member, progress in self._progress_by_member.items()]
        return "".join(line + "\n" for line in lines)
