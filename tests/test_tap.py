"""The twistd plugin: flags become a service or an exit status."""

import atexit
import errno
import gc
import io
import os
import signal
import subprocess
import sys
import threading
from typing import Any
from unittest.mock import Mock, patch

from twisted.application.service import Application, IServiceMaker, MultiService, Service
from twisted.internet import reactor
from twisted.internet.defer import Deferred, fail
from twisted.logger import ILogObserver, LogLevel, formatEvent
from twisted.plugin import getPlugins
from twisted.python.failure import Failure
from twisted.scripts.twistd import ServerOptions
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.daemon.test_notify import Manager
from tests.logs import captured_logs
from tests.tiers import extended
from tests.unix_sockets import socket_path
from twistedetcd import tap
from twistedetcd.cli.daemon import exiting, signals
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.interfaces import IBackendFactory
from twistedetcd.server.host_kind import HostKind
from twistedetcd.tap import MemberProcess, Options, makeService
from twistedetcd.util.log_events import ETCD_MESSAGE_EVENT_KEY
from twistedetcd.util.waiters import OneShotSignal

ANY_PORTS = (
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://localhost:2379",
    "--listen-peer-urls=http://127.0.0.1:0",
)
"""A start checks its ports, and another process may hold the default ones."""


class TapCase(SynchronousTestCase):
    """Captures the standard output and error."""

    def setUp(self) -> None:
        self.out, self.err = io.StringIO(), io.StringIO()
        self.patch(sys, "stdout", self.out)
        self.patch(sys, "stderr", self.err)
        self.patch(os, "environ", {})
        self.patch(reactor, "seconds", reactor.seconds)  # type: ignore[attr-defined]
        self.directory = self.mktemp()
        self.gc_calls: list[str] = []
        for name in ("collect", "freeze", "set_threshold"):
            self.patch(gc, name, lambda *_, name=name: self.gc_calls.append(name))

    def options(self, *flags: str) -> Options:
        """Parse valid flags."""
        options = Options()
        options.parseOptions([f"--data-dir={self.directory}", *flags])
        return options


class ClosedWorkingDirectoryTests(TapCase):
    """The user may not enter the working directory, as after ``sudo -u etcd`` in root's home."""

    def make_service(self, *twistd_flags: str) -> object:
        options = self.options()
        options.parent = ServerOptions()
        options.parent.parseOptions(["-n", *twistd_flags])
        with patch("os.chdir", side_effect=PermissionError(errno.EACCES, "Permission denied")):
            return makeService(options)

    def test_start_fails_with_the_remedy(self) -> None:
        self.assertEqual(1, self.assertRaises(SystemExit, self.make_service).code)
        self.assertRegex(self.err.getvalue(), "^cannot enter the working directory .*'cd /'\n$")

    def test_member_starts_if_twistd_changes_to_another_directory(self) -> None:
        for flag in ("--rundir", "--chroot"):
            self.assertIsInstance(self.make_service(flag, self.directory), MemberProcess)


class OptionsTests(TapCase):
    """Exit statuses and texts are etcd's."""

    def exit_status(self, *flags: str) -> object:
        """Parse flags that make the program exit, and return the exit status."""
        return self.assertRaises(SystemExit, Options().parseOptions, flags).code

    def test_version_flag_prints_etcd_version_and_exits_with_0(self) -> None:
        self.assertEqual(0, self.exit_status("--version"))
        self.assertTrue(self.out.getvalue().startswith("etcd Version: 3.6."), self.out.getvalue())
        self.assertEqual("", self.err.getvalue())

    def test_help_flag_lists_flags_and_subcommands_and_exits_with_0(self) -> None:
        self.assertEqual(0, self.exit_status("--help"))
        for word in ("--data-dir", "twistedetcd gateway start ", "twistedetcd alias "):
            self.assertIn(word, self.out.getvalue())

    def test_subcommands_have_their_own_help_and_exit_nonzero_on_error(self) -> None:
        for command in ("gateway", "alias"):
            self.assertEqual(0, self.exit_status(command, "--help"))
            self.assertIn(f"Usage: twistedetcd {command} ", self.out.getvalue())
        self.assertEqual((2, 1), (self.exit_status("alias"), self.exit_status("alias", self.mktemp())))

    def test_command_of_the_client_names_the_client_but_not_its_arguments(self) -> None:
        self.assertEqual(1, self.exit_status("user", "add", "root:secret"))
        self.assertIn("Use 'twistedetcdctl user' instead", self.err.getvalue())
        self.assertNotIn("secret", self.err.getvalue())

    def test_option_of_twistd_after_the_plugin_names_its_place(self) -> None:
        self.patch(sys, "argv", ["/bin/twistedetcd"])
        self.assertEqual(2, self.exit_status("-n"))
        self.assertNotIn("twistd", self.err.getvalue())
        self.patch(sys, "argv", ["/bin/twistd"])
        self.assertEqual((2, 2), (self.exit_status("-n"), self.exit_status("--pidfile=a")))
        self.assertEqual(2, self.err.getvalue().count("'twistd -n etcd'"))

    def test_unknown_flag_exits_with_status_2(self) -> None:
        self.assertEqual(2, self.exit_status("--nonsense"))
        self.assertEqual(
            "flag provided but not defined: -nonsense\nTry 'twistedetcd --help' for the flags.\n",
            self.err.getvalue(),
        )

    def test_conflicting_flags_exit_with_status_1_and_one_line(self) -> None:
        self.assertEqual(1, self.exit_status("--heartbeat-interval=500", "--election-timeout=1000"))
        self.assertEqual(1, self.err.getvalue().count("\n"))
        self.assertIn("--election-timeout[1000ms]", self.err.getvalue())

    def test_options_read_the_process_environment(self) -> None:
        os.environ["ETCD_NAME"] = "from-the-environment"
        self.assertEqual("from-the-environment", self.options().config.name)

    def test_config_file_is_read_and_missing_one_exits_with_status_1(self) -> None:
        path = self.mktemp()
        with open(path, "w") as file:
            file.write("name: from-the-file\n")
        options = Options()
        options.parseOptions([f"--config-file={path}"])
        self.assertEqual("from-the-file", options.config.name)
        self.assertEqual(1, self.exit_status(f"--config-file={path}.not"))
        self.assertIn("cannot read the config file", self.err.getvalue())


class ProcessTests(TapCase):
    """The service that twistd runs."""

    def test_make_service_creates_no_file_thread_or_timer(self) -> None:
        """twistd forks after creating the service."""
        calls = reactor.getDelayedCalls()  # type: ignore[attr-defined]
        threads = threading.active_count()
        makeService(self.options())
        self.assertFalse(os.path.exists(self.directory))
        self.assertEqual(threads, threading.active_count())
        self.assertEqual(calls, reactor.getDelayedCalls())  # type: ignore[attr-defined]

    def test_own_log_observer_is_used_only_in_foreground_without_logfile(self) -> None:
        for twistd, ours in (
            ({"nodaemon": True, "logfile": None}, True),
            ({"nodaemon": True, "logfile": "x.log"}, False),
            ({"nodaemon": False, "logfile": None}, False),
            (None, True),
        ):
            options = self.options()
            options.parent = twistd
            application = Application("etcd")
            makeService(options).setServiceParent(application)
            self.assertEqual(ours, application.getComponent(ILogObserver) is not None, str(twistd))

    def test_log_goes_to_stderr_unless_log_outputs_says_otherwise(self) -> None:
        for flags, out, err in (
            ((), "", "x"),
            (("--log-outputs=stdout",), "x", ""),
            (("--log-outputs=systemd/journal",), "", "x"),
        ):
            self.setUp()
            application = Application("etcd")
            makeService(self.options("--log-format=console", *flags)).setServiceParent(application)
            observer: Any = application.getComponent(ILogObserver)
            observer({"log_level": LogLevel.info, "log_format": "x", "log_time": 0.0, "log_namespace": "n"})
            self.assertEqual((out, err), (self.out.getvalue()[-2:-1], self.err.getvalue()[-2:-1]))

    def process(self, *flags: str) -> tuple[MemberProcess, list[Any]]:
        """Return a service that leaves the test process unchanged, and a list of its exit actions."""
        exit_actions: list[Any] = []
        self.patch(atexit, "register", exit_actions.append)
        self.patch(reactor, "callWhenRunning", lambda stop: stop())
        self.patch(reactor, "stop", lambda: exit_actions.append("stop"))
        self.patch(tap.yielding, "is_standalone_process", False)
        self.patch(tap, "ReactorWatchdog", lambda reactor, limit_seconds: Service())
        for name in ("dump_threads_on_sigquit", "ignore_signals"):
            self.patch(signals, name, lambda: None)
        self.addCleanup(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT))
        return MemberProcess(self.options(*ANY_PORTS, *flags).config, own_log=False), exit_actions

    def test_startup_failure_is_logged_after_warnings_and_exits_with_1(self) -> None:
        process, exit_actions = self.process("--backend=nosql")
        process._config = self.options(*ANY_PORTS, "--max-request-bytes=99999999").config
        with captured_logs() as events:
            self.assertEqual(1, self.assertRaises(SystemExit, process.startService).code)
        self.assertEqual(
            [LogLevel.warn, LogLevel.critical],
            [event["log_level"] for event in events if event["log_namespace"] == "twistedetcd.tap"],
        )
        self.assertRegex(events[-1]["reason"], "^unknown backend 'nosql'; available: .*lmdb, memory")
        self.assertEqual([], exit_actions)

    def test_warning_of_the_configuration_is_logged_once(self) -> None:
        process, _ = self.process("--backend=nosql", "--max-request-bytes=99999999")
        with captured_logs() as events:
            self.assertRaises(SystemExit, process.startService)
        self.assertEqual(1, sum("max-request-bytes" in event.get("reason", "") for event in events))

    def test_startup_logs_that_config_file_overrides_other_settings(self) -> None:
        path = self.mktemp()
        with open(path, "w") as file:
            file.write(f"data-dir: {self.directory}\nbackend: nosql\n")
        process, _ = self.process(f"--config-file={path}")
        with captured_logs() as events:
            self.assertRaises(SystemExit, process.startService)
        event = events[0]
        self.assertEqual((LogLevel.info, path), (event["log_level"], event["path"]))
        self.assertEqual(
            "loaded server configuration, other configuration command line flags and environment variables "
            "will be ignored if provided",
            event[ETCD_MESSAGE_EVENT_KEY],
        )

    def test_standalone_member_owns_its_process(self) -> None:
        process, _ = self.process()
        self.assertIs(HostKind.STANDALONE, process._etcd_service.host_kind)

    def test_fatal_member_error_stops_the_reactor_and_exits_with_1(self) -> None:
        for served in (False, True):
            process, exit_actions = self.process()
            if served:
                process._etcd_service._lifecycle._next_ready.fire()
            process._etcd_service._lifecycle.run.call_on_fatal(Failure(MemberError("the disk is full")))
            self.assertEqual([exiting._flush_and_exit_with_failure, "stop"], exit_actions)
        statuses: list[int] = []
        self.patch(os, "_exit", statuses.append)
        exiting._flush_and_exit_with_failure()
        self.assertEqual([1], statuses)

    def test_member_removed_while_serving_logs_the_reason_and_exits_with_0(self) -> None:
        process, exit_actions = self.process()
        process._etcd_service._lifecycle._next_ready.fire()
        with captured_logs() as logged:
            process._etcd_service._lifecycle.run._on_member_failure(Failure(MemberRemovedError()))
        self.assertEqual(["stop"], exit_actions)
        self.assertEqual(
            ["the member has been permanently removed from the cluster"],
            [event["reason"] for event in logged],
        )

    def test_previously_removed_member_exits_with_0_during_startup(self) -> None:
        process, exit_actions = self.process()

        def start() -> None:
            raise MemberRemovedError

        self.patch(process._etcd_service, "startService", start)
        with captured_logs() as logged:
            self.assertEqual(0, self.assertRaises(SystemExit, process.startService).code)
        self.assertIn("removed from the cluster", str(logged[-1]["reason"]))
        process, exit_actions = self.process()
        process._etcd_service._lifecycle.run.call_on_fatal(Failure(MemberRemovedError()))
        self.assertEqual(["stop"], exit_actions)

    def test_backend_error_at_shutdown_logs_one_line_and_exits_with_1(self) -> None:
        process, exit_actions = self.process()
        self.patch(process._etcd_service, "stopService", lambda: fail(MemberError("the disk is full")))
        with captured_logs() as logged:
            self.successResultOf(process.stopService())
        self.assertEqual(["stopping the member: the disk is full"], [formatEvent(event) for event in logged])
        self.assertEqual([exiting._flush_and_exit_with_failure, "stop"], exit_actions)
        self.patch(process._etcd_service, "stopService", lambda: fail(ValueError("a fault")))
        self.successResultOf(process.stopService())
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))

    def test_child_services_start_and_stop_with_the_process(self) -> None:
        process, _ = self.process()
        self.patch(process._etcd_service, "startService", lambda: None)
        other = MultiService()
        other.setServiceParent(process)
        process.startService()
        self.assertTrue(other.running)
        self.successResultOf(process.stopService())
        self.assertFalse(other.running)

    def test_sigint_is_fatal_during_startup_and_handled_afterwards(self) -> None:
        """This also holds if the process inherited SIGINT as ignored."""
        process, _ = self.process()
        during: list[Any] = []
        self.patch(
            process._etcd_service, "startService", lambda: during.append(signal.getsignal(signal.SIGINT))
        )
        for before in (signal.SIG_IGN, signal.default_int_handler):
            signal.signal(signal.SIGINT, before)
            process.startService()
            self.assertEqual([signal.SIG_DFL], during)
            self.assertIs(signal.default_int_handler, signal.getsignal(signal.SIGINT))
            during.clear()

    def test_service_manager_is_notified_when_ready_and_when_stopping(self) -> None:
        manager = Manager(socket_path(self))
        self.addCleanup(manager.close)
        os.environ["NOTIFY_SOCKET"] = manager.path
        process, _ = self.process()
        stopped: Deferred[None] = Deferred()
        self.patch(process._etcd_service, "startService", lambda: None)
        self.patch(process._etcd_service, "stopService", lambda: stopped)
        process.startService()
        self.assertEqual([], manager.received_states())
        process._etcd_service._lifecycle._next_ready.fire()
        self.assertEqual(["READY=1"], manager.received_states())
        process.stopService()
        self.assertEqual(["STOPPING=1"], manager.received_states())

    def test_watchdog_runs_only_while_the_member_is_ready_and_a_reopening_is_exempt(self) -> None:
        process, _ = self.process()
        process._systemd_notifier = notifier = Mock()
        service = process._etcd_service
        self.patch(service, "startService", lambda: None)
        self.patch(service, "stopService", Deferred)
        process.startService()
        service.on_reopening()  # during the first start
        service._lifecycle._next_ready.fire()
        service._lifecycle._next_ready = OneShotSignal()
        service.on_reopening()
        service._lifecycle._next_ready.fire()
        process.stopService()
        self.assertEqual(
            ["start_watchdog", "exempt_from_watchdog", "start_watchdog", "stop_watchdog"],
            [name for name, *_ in notifier.method_calls if "watchdog" in name],
        )

    def test_daemon_that_leaves_the_foreground_before_it_is_ready_is_exempt_from_the_watchdog(self) -> None:
        """With ``Type=forking``, systemd starts its timer when the foreground command exits."""
        for is_ready, expected in ((False, ["exempt_from_watchdog"]), (True, ["start_watchdog"])):
            process, _ = self.process()
            process._systemd_notifier = notifier = Mock()
            self.patch(process._etcd_service, "startService", lambda: None)
            process.startService()
            if is_ready:
                process._etcd_service._lifecycle._next_ready.fire()
            process._on_foreground_wait_timeout()
            self.assertEqual(expected, [name for name, *_ in notifier.method_calls if "watchdog" in name])

    def test_shutdown_logs_the_signal_by_its_go_name(self) -> None:
        process, _ = self.process()
        self.patch(reactor, "_exitSignal", signal.SIGTERM)
        with captured_logs() as events:
            self.successResultOf(process.stopService())
        self.assertIn("received signal; shutting down signal=terminated", map(formatEvent, events))

    def test_garbage_collector_is_tuned_before_the_start_and_startup_objects_are_frozen(self) -> None:
        process = makeService(self.options())
        self.assertEqual(["set_threshold", "freeze"], self.gc_calls)
        process._etcd_service._lifecycle._next_ready.fire()
        self.assertEqual(["collect", "freeze"], self.gc_calls[2:])

    @extended
    def test_commands_and_clients_do_not_import_what_only_a_running_member_needs(self) -> None:
        for module, unneeded in (("tap", "twistedetcd.server"), ("client.client", "twistedetcd.config")):
            program = f"import sys, twistedetcd.{module}; print({unneeded!r} in sys.modules)"
            self.assertEqual(b"False\n", subprocess.check_output([sys.executable, "-c", program]))

    def test_console_script_runs_twistd_in_foreground_without_pidfile(self) -> None:
        ran: list[list[str]] = []
        from twisted.scripts import twistd

        self.patch(twistd, "run", lambda: ran.append(list(sys.argv)))
        self.patch(sys, "argv", ["twistedetcd", "--name=x"])
        tap.main()
        self.assertEqual([["twistedetcd", "-n", "--pidfile=", "etcd", "--name=x"]], ran)


class PluginTests(SynchronousTestCase):
    """Plugin discovery."""

    def test_twistd_etcd_plugin_points_to_the_tap_module(self) -> None:
        [plugin] = [plugin for plugin in getPlugins(IServiceMaker) if plugin.tapname == "etcd"]
        self.assertIs(makeService, plugin.makeService)
        self.assertIs(Options, plugin.options)

    def test_builtin_backends_are_registered_as_plugins_with_help(self) -> None:
        help_by_name = {plugin.name: plugin.help for plugin in getPlugins(IBackendFactory)}
        self.assertLessEqual({"lmdb", "memory"}, set(help_by_name))
        self.assertNotIn("", help_by_name.values())
