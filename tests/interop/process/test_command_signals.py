"""
The command of ``lock`` or ``run`` gets a signal once, and does not outlive its lock or its member.

Each row of the tables is a test, which runs a script under the tool, acts, and observes the script's worker.
"""

import contextlib
import os
import shlex
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from enum import Enum, auto
from signal import SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGSTOP, SIGTERM
from typing import NamedTuple
from urllib.parse import urlsplit

from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import HAS_PROC
from tests.interop.process import counting_worker
from tests.interop.servers import script
from tests.interop.supervised import Run
from tests.tiers import if_long
from twistedetcd import prefix
from twistedetcd.cli.ctl.job import running_processes
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest
from twistedetcd.testing.server import ServerMixin

SETTLE_SECONDS = 1.0
"""How long an outcome must last, because a second signal or an early release would follow it at once."""

# The scripts.  A shell does not pass signals on to its children.
WORKER = shlex.join([sys.executable, "-IS", counting_worker.__file__])
UNTIL_FINISHED = "until [ -e finish ]; do sleep 0.1; done"
PLAIN = f"exec {WORKER}"
SCRIPT = f"{WORKER}; true"
BACKGROUND = f"{WORKER} & wait"
FAILING_TRAP = f"trap 'exit 1' TERM; {BACKGROUND}"
SUCCEEDING_TRAP = f"trap 'exit 0' TERM; {BACKGROUND}"
OTHER_GROUP = f"timeout 900 {WORKER}; true"
ORPHAN = f"({WORKER} &); {UNTIL_FINISHED}"
DAEMON = f"(setsid {WORKER} &); {UNTIL_FINISHED}"
SERVER = f"nohup {WORKER} > /dev/null 2>&1 & {UNTIL_FINISHED}"


class Caller(NamedTuple):
    """A line of Bash that executes the tool, which then leads its session."""

    line: str
    has_terminal: bool = False


SUPERVISOR = Caller('exec "$@"')
SYSTEMD = Caller('SYSTEMD_EXEC_PID=$$ exec "$@"')
NOHUP = Caller('exec nohup "$@"')
TEE = Caller('exec "$@" > >(trap "" TERM; exec cat)')  # leaves the tool a child that is not the command's
TERMINAL = Caller('exec "$@"', has_terminal=True)
# These ignore the SIGHUP that a terminal sends when its session's leader exits.
SHELL = Caller('trap "" HUP; exec "$@"', has_terminal=True)
BROKEN_STDERR = Caller('trap "" HUP; exec "$@" 2> >(true)', has_terminal=True)


class State(Enum):
    """What has become of the worker and of the tool."""

    PROTECTED = auto()
    """The worker runs, and has its lock or its member."""
    AWAITED = auto()
    """The worker runs without its lock, and the tool waits for it."""
    LEFT = auto()
    """The worker runs, and the tool has exited."""
    LINGERING = auto()
    """The worker has ended, but the tool has not."""
    ENDED = auto()


PROTECTED, AWAITED, LEFT, LINGERING, ENDED = State


class Scene(Run):
    """``run``, and the worker of its script."""

    def begin(self, row):
        caller = ["bash", "-c", row.caller.line, "bash"]
        self.start("sh", "-c", row.script, has_terminal=row.caller.has_terminal, prefix=caller)
        self.case.addCleanup(self.end_worker)
        self.wait_for((self.home / "pids").exists, "the worker")
        self.worker_pid, self.parent_pid = map(int, (self.home / "pids").read_text().split())

    def is_protecting(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", urlsplit(self.endpoint).port)) == 0

    def signals(self):
        return list((self.home / "signals").read_bytes())

    def state(self):
        has_exited = self.process.poll() is not None
        if all(process.pid != self.worker_pid for process in running_processes()):
            return ENDED if has_exited else LINGERING
        if has_exited:
            return LEFT
        return PROTECTED if self.is_protecting() else AWAITED

    @contextlib.contextmanager
    def paused_tool(self, number):
        """Pause the tool while it gets a signal, so that its copy cannot merge with the worker's own."""
        self.process.send_signal(SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        yield
        if number != SIGKILL:
            time.sleep(SETTLE_SECONDS)
            self.process.send_signal(SIGCONT)

    def finish_script(self):
        (self.home / "finish").touch()

    def end_worker(self):
        (self.home / "end").touch()

    def kill_shell(self):
        os.kill(self.parent_pid, SIGKILL)

    def ctrl_c(self):
        with self.paused_tool(SIGINT):
            os.write(self.terminal, b"\x03")

    def close_terminal(self):
        with open(os.devnull) as null:
            os.dup2(null.fileno(), self.terminal)  # leaves the clean-up a descriptor to close


class LockScene(Scene):
    """``lock``, and the worker of its script."""

    def tool_command(self):
        endpoint = f"--endpoints={self.case.etcd_server.url}"
        return [script("twistedetcdctl"), endpoint, "--command-timeout=60s", "lock", "L"]

    def holders(self):
        return self.case.etcd_server.client.range(*prefix("L/")).kvs

    def is_protecting(self):
        return bool(self.holders())

    def lose_lock(self):
        [holder] = self.holders()
        revocation = LeaseRevokeRequest(ID=holder.lease)
        self.case.etcd_server.client.call("/etcdserverpb.Lease/LeaseRevoke", revocation)


def to_tool(number):
    return lambda scene: scene.process.send_signal(number)


def to_group(number):
    def send(scene):
        with scene.paused_tool(number):
            os.killpg(scene.process.pid, number)

    return send


def to_all(number):
    def send(scene):
        with scene.paused_tool(number):
            for pid in {scene.process.pid, scene.parent_pid, scene.worker_pid}:
                with contextlib.suppress(ProcessLookupError):  # The tool's death may have ended it.
                    os.kill(pid, number)

    return send


def after_sigterm(action):
    def act(scene):
        scene.process.terminate()
        scene.wait_for(scene.signals, "SIGTERM")
        action(scene)

    return act


class Row(NamedTuple):
    caller: Caller
    script: str
    action: Callable[[Scene], object]
    signals: Sequence[signal.Signals]
    state: State


lose_lock, finish_script = LockScene.lose_lock, Scene.finish_script
LOCK_ROWS = {
    "is_held_after_sigterm": Row(SUPERVISOR, PLAIN, to_tool(SIGTERM), [SIGTERM], PROTECTED),
    "is_held_after_sigterm_ends_a_shell": Row(SUPERVISOR, SCRIPT, to_tool(SIGTERM), [SIGTERM], PROTECTED),
    "is_held_after_sighup": Row(SUPERVISOR, PLAIN, to_tool(SIGHUP), [SIGHUP], PROTECTED),
    "passes_on_sigterm_to_its_group_once": Row(SUPERVISOR, PLAIN, to_group(SIGTERM), [SIGTERM], PROTECTED),
    "passes_on_sighup_to_its_group_once": Row(SUPERVISOR, PLAIN, to_group(SIGHUP), [SIGHUP], PROTECTED),
    "does_not_repeat_the_sigterm_of_systemd": Row(SYSTEMD, SCRIPT, to_all(SIGTERM), [SIGTERM], PROTECTED),
    "passes_on_the_reload_of_systemd": Row(SYSTEMD, PLAIN, to_tool(SIGHUP), [SIGHUP], PROTECTED),
    "waits_for_the_child_of_a_shell": Row(SUPERVISOR, SCRIPT, to_group(SIGTERM), [SIGTERM], PROTECTED),
    "waits_after_a_trap_fails": Row(SUPERVISOR, FAILING_TRAP, to_group(SIGTERM), [SIGTERM], PROTECTED),
    "waits_after_a_trap_succeeds": Row(SUPERVISOR, SUCCEEDING_TRAP, to_group(SIGTERM), [SIGTERM], PROTECTED),
    "waits_for_another_group": Row(SUPERVISOR, OTHER_GROUP, to_group(SIGTERM), [], PROTECTED),
    "waits_after_sigkill_to_the_shell": Row(SUPERVISOR, SCRIPT, Scene.kill_shell, [], PROTECTED),
    "does_not_wait_for_a_daemon": Row(SUPERVISOR, DAEMON, to_group(SIGTERM), [], LEFT),
    "does_not_wait_for_its_own_tee": Row(TEE, SCRIPT, after_sigterm(Scene.end_worker), [SIGTERM], ENDED),
    "sigkill_ends_the_command": Row(SUPERVISOR, PLAIN, to_tool(SIGKILL), [], ENDED),
    "sigkill_ends_a_script": Row(SUPERVISOR, SCRIPT, to_tool(SIGKILL), [], ENDED),
    "sigkill_under_systemd_ends_a_script": Row(SYSTEMD, SCRIPT, to_tool(SIGKILL), [], ENDED),
    "sigkill_ends_a_clean_up": Row(SUPERVISOR, SCRIPT, after_sigterm(to_tool(SIGKILL)), [SIGTERM], ENDED),
    "sigkill_to_its_group_ends_a_script": Row(SUPERVISOR, SCRIPT, to_group(SIGKILL), [], ENDED),
    "sigkill_to_all_ends_all": Row(SUPERVISOR, PLAIN, to_all(SIGKILL), [], ENDED),
    "sigkill_on_a_terminal_becomes_sigterm": Row(SHELL, PLAIN, to_tool(SIGKILL), [SIGTERM], LEFT),
    "does_not_repeat_ctrl_c": Row(TERMINAL, PLAIN, Scene.ctrl_c, [SIGINT], PROTECTED),
    "is_held_after_ctrl_c_for_a_script": Row(SHELL, SCRIPT, Scene.ctrl_c, [SIGINT], PROTECTED),
    "is_held_after_ctrl_c_for_a_background_job": Row(SHELL, BACKGROUND, Scene.ctrl_c, [], PROTECTED),
    "is_held_after_ctrl_c_without_stderr": Row(BROKEN_STDERR, BACKGROUND, Scene.ctrl_c, [], PROTECTED),
    "is_held_after_the_terminal_closes": Row(TERMINAL, PLAIN, Scene.close_terminal, [SIGHUP], PROTECTED),
    "ignores_sighup_under_nohup": Row(NOHUP, PLAIN, to_group(SIGHUP), [], PROTECTED),
    "loss_stops_the_command": Row(SUPERVISOR, PLAIN, lose_lock, [SIGTERM], AWAITED),
    "loss_stops_a_background_job": Row(SUPERVISOR, BACKGROUND, lose_lock, [SIGTERM], AWAITED),
    "loss_stops_an_orphan": Row(SUPERVISOR, ORPHAN, lose_lock, [SIGTERM], AWAITED),
    "loss_stops_an_orphan_on_a_terminal": Row(SHELL, ORPHAN, lose_lock, [SIGTERM], AWAITED),
    "loss_stops_another_group": Row(SUPERVISOR, OTHER_GROUP, lose_lock, [SIGTERM], AWAITED),
    "loss_spares_a_daemon": Row(SUPERVISOR, DAEMON, lose_lock, [], LEFT),
    "success_spares_a_daemon": Row(SUPERVISOR, DAEMON, finish_script, [], LEFT),
    "success_spares_a_server": Row(SUPERVISOR, SERVER, finish_script, [], LEFT),
    "failure_spares_a_server": Row(SUPERVISOR, f"{SERVER}; exit 3", finish_script, [], LEFT),
}
RUN_ROWS = {
    "serves_after_sigterm": Row(SUPERVISOR, PLAIN, to_tool(SIGTERM), [SIGTERM], PROTECTED),
    "serves_after_sigterm_ends_a_shell": Row(SUPERVISOR, SCRIPT, to_tool(SIGTERM), [SIGTERM], PROTECTED),
    "passes_on_sigint_to_its_group_once": Row(SUPERVISOR, PLAIN, to_group(SIGINT), [SIGINT], PROTECTED),
    "sigkill_ends_the_command": Row(SUPERVISOR, PLAIN, to_tool(SIGKILL), [], ENDED),
    "sigkill_ends_a_clean_up": Row(SUPERVISOR, PLAIN, after_sigterm(to_group(SIGKILL)), [SIGTERM], ENDED),
    "sigkill_to_its_group_ends_a_script": Row(SUPERVISOR, SCRIPT, to_group(SIGKILL), [], ENDED),
    "sigkill_to_all_ends_all": Row(SUPERVISOR, PLAIN, to_all(SIGKILL), [], ENDED),
    "sigkill_on_a_terminal_becomes_sigterm": Row(SHELL, PLAIN, to_tool(SIGKILL), [SIGTERM], LEFT),
    "does_not_repeat_ctrl_c": Row(TERMINAL, PLAIN, Scene.ctrl_c, [SIGINT], PROTECTED),
    "ignores_sighup_under_nohup": Row(NOHUP, PLAIN, to_group(SIGHUP), [], PROTECTED),
    "success_stops_an_orphan": Row(SUPERVISOR, ORPHAN, finish_script, [SIGTERM], PROTECTED),
    "success_spares_a_daemon": Row(SUPERVISOR, DAEMON, finish_script, [], LEFT),
}
SAMPLE = (
    "sigkill_to_its_group_ends_a_script",
    "does_not_repeat_the_sigterm_of_systemd",
    "success_spares_a_server",
)
"""The rows that are not long tests."""


def check(scene, row):
    def observe():
        signals = scene.signals()
        if row.script == OTHER_GROUP:  # `timeout` repeats the signal that it gets.
            signals = sorted(set(signals))
        return signals, scene.state()

    if sys.platform != "linux" or not HAS_PROC:
        scene.case.skipTest("only Linux tells a process of orphans and of its parent's end")
    expected = (row.signals, row.state)
    scene.begin(row)
    row.action(scene)
    scene.wait_for(lambda: observe() == expected, f"the outcome {expected}")
    time.sleep(SETTLE_SECONDS)
    scene.case.assertEqual(expected, observe())
    scene.end_worker()
    scene.finish_script()
    scene.exit_status()


def with_tests(scene_class, rows):
    """Return a decorator that gives a class a test for each row."""

    def add_tests(case_class):
        for name, row in rows.items():

            def test(case, row=row):
                check(scene_class(case), row)

            setattr(case_class, f"test_{name}", test if name in SAMPLE else if_long(test))
        return case_class

    return add_tests


@with_tests(LockScene, LOCK_ROWS)
class LockTests(ServerMixin, SynchronousTestCase):
    """``twistedetcdctl lock NAME -- COMMAND``."""


@with_tests(Scene, RUN_ROWS)
class RunTests(SynchronousTestCase):
    """``twistedetcd run -- COMMAND``."""
