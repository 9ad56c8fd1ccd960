"""What twistd sees: flags in, a service or an exit status out."""

from __future__ import annotations

import atexit
import ctypes
import gc
import io
import os
import signal
import sys
import threading
import time
from types import SimpleNamespace
from typing import Any

from twisted.application.service import Application, IServiceMaker, MultiService
from twisted.internet import reactor
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, LogLevel, capturedLogs, formatEvent
from twisted.plugin import getPlugins
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.test_notify import Manager
from twistedetcd import tap
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.interfaces import IBackendFactory
from twistedetcd.tap import MemberProcess, Options, keep_compiled, keep_memory, keep_time, makeService
from twistedetcd.util.log_events import MESSAGE


class MemoryTests(SynchronousTestCase):
    """What a process does with memory that is free again."""

    def test_kept(self) -> None:
        """The C library is told to keep it; one that cannot be told so is left alone."""
        for library, expected in ((_Library(), 2), (object(), 0)):
            self.patch(ctypes, "CDLL", lambda name, found=library: found)
            keep_memory()
            self.assertEqual(expected, len(getattr(library, "told", ())))


class _Library:
    def __init__(self) -> None:
        self.told: list[tuple[int, int]] = []

    def mallopt(self, parameter: int, value: int) -> int:
        self.told.append((parameter, value))
        return 1


class CompilerTests(SynchronousTestCase):
    """What a process asks of an interpreter that compiles."""

    def test_left_out(self) -> None:
        """PyPy is told which optimisations to carry out; others have no such module."""
        told: list[str] = []
        modules = {"pypyjit": SimpleNamespace(set_param=told.append)}
        self.patch(tap, "import_module", modules.pop)
        for interpreter, expected in (("CPython", []), ("PyPy", ["rewrite", "heap"])):
            self.patch(tap, "python_implementation", lambda name=interpreter: name)
            keep_compiled()
            self.assertEqual(expected, [name for name in ("rewrite", "unroll", "heap") if name in str(told)])


class TimeTests(SynchronousTestCase):
    """The clock of a process that is ours."""

    def test_nobody_sets_it(self) -> None:
        """Its reactor goes by the monotonic one, unless it has timers of another clock already."""
        for waiting, expected in (([], time.monotonic), (["a timer"], time.time)):
            self.patch(reactor, "seconds", time.time)
            self.patch(reactor, "getDelayedCalls", lambda found=waiting: found)
            keep_time()
            self.assertIs(expected, reactor.seconds)  # type: ignore[attr-defined]


class TapCase(SynchronousTestCase):
    """Keeps what a process would say."""

    def setUp(self) -> None:
        self.out, self.err = io.StringIO(), io.StringIO()
        self.patch(sys, "stdout", self.out)
        self.patch(sys, "stderr", self.err)
        self.patch(os, "environ", {})
        self.patch(reactor, "seconds", reactor.seconds)  # type: ignore[attr-defined]
        self.directory = self.mktemp()

    def options(self, *flags: str) -> Options:
        """Flags that parse."""
        options = Options()
        options.parseOptions([f"--data-dir={self.directory}", *flags])
        return options


class OptionsTests(TapCase):
    """Exit statuses and texts are etcd's."""

    def ended(self, *flags: str) -> object:
        """The exit status."""
        return self.assertRaises(SystemExit, Options().parseOptions, flags).code

    def test_version(self) -> None:
        """``--version`` prints etcd's lines and is a success."""
        self.assertEqual(0, self.ended("--version"))
        self.assertTrue(self.out.getvalue().startswith("etcd Version: 3.6."), self.out.getvalue())
        self.assertEqual("", self.err.getvalue())

    def test_help(self) -> None:
        """So is ``--help``."""
        self.assertEqual(0, self.ended("--help"))
        for word in ("--data-dir", "twistedetcd gateway start ", "twistedetcd alias "):
            self.assertIn(word, self.out.getvalue())

    def test_commands(self) -> None:
        """Each further command has its own help; what cannot be done ends with status 1."""
        for command in ("gateway", "alias"):
            self.assertEqual(0, self.ended(command, "--help"))
            self.assertIn(f"Usage: twistedetcd {command} ", self.out.getvalue())
        self.assertEqual((2, 1), (self.ended("alias"), self.ended("alias", self.mktemp())))

    def test_bad_flag(self) -> None:
        """A flag that does not exist ends with status 2, and one line that says so."""
        self.assertEqual(2, self.ended("--nonsense"))
        self.assertEqual(
            "flag provided but not defined: -nonsense\nTry 'twistedetcd --help' for the flags.\n",
            self.err.getvalue(),
        )

    def test_bad_combination(self) -> None:
        """Flags that do not go together end with status 1, and one sentence."""
        self.assertEqual(1, self.ended("--heartbeat-interval=500", "--election-timeout=1000"))
        self.assertEqual(1, self.err.getvalue().count("\n"))
        self.assertIn("--election-timeout[1000ms]", self.err.getvalue())

    def test_environment(self) -> None:
        """The process's variables count."""
        os.environ["ETCD_NAME"] = "from-the-environment"
        self.assertEqual("from-the-environment", self.options().config.name)

    def test_file(self) -> None:
        """A configuration file is read from the disk; one that is missing ends with status 1."""
        path = self.mktemp()
        with open(path, "w") as file:
            file.write("name: from-the-file\n")
        options = Options()
        options.parseOptions([f"--config-file={path}"])
        self.assertEqual("from-the-file", options.config.name)
        self.assertEqual(1, self.ended(f"--config-file={path}.not"))
        self.assertIn("cannot read the config file", self.err.getvalue())


class ProcessTests(TapCase):
    """The service that twistd runs."""

    def test_making_opens_nothing(self) -> None:
        """twistd forks after making it: no file, no thread, no timer."""
        calls = reactor.getDelayedCalls()  # type: ignore[attr-defined]
        threads = threading.active_count()
        makeService(self.options())
        self.assertFalse(os.path.exists(self.directory))
        self.assertEqual(threads, threading.active_count())
        self.assertEqual(calls, reactor.getDelayedCalls())  # type: ignore[attr-defined]

    def test_log(self) -> None:
        """In the foreground the log is ours, unless twistd was told of a file; else it is twistd's."""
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

    def test_log_output(self) -> None:
        """It goes to the standard error, or where ``--log-outputs`` says."""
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
        """One that leaves this process as it is; and what it would do at its end."""
        ended: list[Any] = []
        self.patch(atexit, "register", ended.append)
        self.patch(reactor, "callWhenRunning", lambda stop: stop())
        self.patch(reactor, "stop", lambda: ended.append("stop"))
        self.patch(tap.yielding, "standalone", False)
        for name in ("print_threads", "ignore_signals"):
            self.patch(tap, name, lambda: None)
        self.addCleanup(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT))
        return MemberProcess(self.options(*flags).config, own_log=False), ended

    def test_cannot_start(self) -> None:
        """One sentence in the log, and status 1; warnings about flags come before it."""
        process, ended = self.process("--backend=nosql")
        process._config = self.options("--max-request-bytes=99999999").config
        with capturedLogs() as events:
            self.assertEqual(1, self.assertRaises(SystemExit, process.startService).code)
        self.assertEqual(
            [LogLevel.warn, LogLevel.critical],
            [event["log_level"] for event in events if event["log_namespace"] == "twistedetcd.tap"],
        )
        self.assertRegex(events[-1]["reason"], "^unknown backend 'nosql'; available: .*lmdb, memory")
        self.assertEqual([], ended)

    def test_config_file(self) -> None:
        """The log says that a configuration file counts alone, in etcd's words."""
        path = self.mktemp()
        with open(path, "w") as file:
            file.write(f"data-dir: {self.directory}\nbackend: nosql\n")
        process, _ = self.process(f"--config-file={path}")
        with capturedLogs() as events:
            self.assertRaises(SystemExit, process.startService)
        told = events[0]
        self.assertEqual((LogLevel.info, path), (told["log_level"], told["path"]))
        self.assertEqual(
            "loaded server configuration, other configuration command line flags and environment variables "
            "will be ignored if provided",
            told[MESSAGE],
        )

    def test_cannot_go_on(self) -> None:
        """A member that stops by itself ends the process with status 1, after twistd has cleaned up."""
        for served in (False, True):
            process, ended = self.process()
            if served:
                process._etcd.ready.callback(None)
            process._etcd._fatal(Failure(MemberError("the disk is full")))
            self.assertEqual([tap._exit_failed, "stop"], ended)
        statuses: list[int] = []
        self.patch(os, "_exit", statuses.append)
        tap._exit_failed()
        self.assertEqual([1], statuses)

    def test_removed(self) -> None:
        """A member that is removed while it serves ends the process with status 0, and says why."""
        process, ended = self.process()
        process._etcd.ready.callback(None)
        with capturedLogs() as logged:
            process._etcd._fatal(Failure(MemberRemovedError()))
        self.assertEqual(["stop"], ended)
        self.assertEqual(
            ["the member has been permanently removed from the cluster"],
            [event["reason"] for event in logged],
        )

    def test_was_removed(self) -> None:
        """One that was removed before cannot start, whether it knows that itself or hears it."""
        process, ended = self.process()

        def start() -> None:
            raise MemberRemovedError

        self.patch(process._etcd, "startService", start)
        with capturedLogs() as logged:
            self.assertEqual(0, self.assertRaises(SystemExit, process.startService).code)
        self.assertIn("removed from the cluster", str(logged[-1]["reason"]))
        process, ended = self.process()
        process._etcd._fatal(Failure(MemberRemovedError()))
        self.assertEqual(["stop"], ended)

    def test_cannot_write_at_the_end(self) -> None:
        """What the engine refuses when the member stops is one sentence and status 1, not a traceback."""
        process, ended = self.process()
        self.patch(process._etcd, "stopService", lambda: fail(MemberError("the disk is full")))
        with capturedLogs() as logged:
            self.successResultOf(process.stopService())
        self.assertEqual(["stopping the member: the disk is full"], [formatEvent(event) for event in logged])
        self.assertEqual([tap._exit_failed, "stop"], ended)
        self.patch(process._etcd, "stopService", lambda: fail(ValueError("a fault")))
        self.successResultOf(process.stopService())
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))

    def test_other_services(self) -> None:
        """What else was put into the process stops with it."""
        process, _ = self.process()
        self.patch(process._etcd, "startService", lambda: None)
        other = MultiService()
        other.setServiceParent(process)
        process.startService()
        self.assertTrue(other.running)
        self.successResultOf(process.stopService())
        self.assertFalse(other.running)

    def test_interrupted(self) -> None:
        """SIGINT ends a start at once; then the reactor gets it, also where it was ignored at birth."""
        process, _ = self.process()
        during: list[Any] = []
        self.patch(process._etcd, "startService", lambda: during.append(signal.getsignal(signal.SIGINT)))
        for before in (signal.SIG_IGN, signal.default_int_handler):
            signal.signal(signal.SIGINT, before)
            process.startService()
            self.assertEqual([signal.SIG_DFL], during)
            self.assertIs(signal.default_int_handler, signal.getsignal(signal.SIGINT))
            during.clear()

    def test_handled_signals(self) -> None:
        """Signals without a meaning are ignored; one that twistd listens for is left to it."""
        theirs: Any = {signal.SIGUSR1: lambda *_: None}
        told: dict[int, Any] = {}
        self.patch(signal, "getsignal", lambda number: theirs.get(number, signal.SIG_DFL))
        self.patch(signal, "signal", told.__setitem__)
        tap.ignore_signals()
        self.assertEqual({signal.SIG_IGN}, set(told.values()))
        self.assertIn(signal.SIGUSR2, told)
        self.assertNotIn(signal.SIGUSR1, told)
        self.assertEqual(set(), {signal.SIGHUP, signal.SIGTERM, signal.SIGINT, signal.SIGQUIT} & set(told))

    def test_stopped_twice(self) -> None:
        """A reactor that stops is not told again; one that runs is."""
        calls: list[str] = []

        def stop() -> None:
            calls.append("stop")
            if len(calls) > 1:
                raise ReactorNotRunning

        self.patch(reactor, "stop", stop)
        tap.stop_once()
        for _ in range(3):
            reactor.stop()  # type: ignore[attr-defined]
        self.assertEqual(3, len(calls))

    def test_manager(self) -> None:
        """The service manager hears when the member serves, and when a stop begins."""
        manager = Manager(self.mktemp())
        self.addCleanup(manager.close)
        os.environ["NOTIFY_SOCKET"] = manager.path
        process, _ = self.process()
        stopped: Deferred[None] = Deferred()
        self.patch(process._etcd, "startService", lambda: None)
        self.patch(process._etcd, "stopService", lambda: stopped)
        process.startService()
        self.assertEqual([], manager.heard())
        process._etcd.ready.callback(None)
        self.assertEqual(["READY=1"], manager.heard())
        process.stopService()
        self.assertEqual(["STOPPING=1"], manager.heard())

    def test_signal(self) -> None:
        """The log says which signal it was, in Go's word for it."""
        process, _ = self.process()
        self.patch(reactor, "_exitSignal", signal.SIGTERM)
        with capturedLogs() as events:
            self.successResultOf(process.stopService())
        self.assertIn("received signal; shutting down signal=terminated", map(formatEvent, events))

    def test_collector(self) -> None:
        """Once ready, the collector leaves alone what stays; not before, since an embedder decides itself."""
        done: list[Any] = []
        for name in ("collect", "freeze", "set_threshold"):
            self.patch(gc, name, lambda *_, name=name: done.append(name))
        process, _ = self.process()
        self.assertEqual([], done)
        process._etcd.ready.callback(None)
        self.assertEqual(["collect", "freeze", "set_threshold"], done)

    def test_console_script(self) -> None:
        """``twistedetcd FLAGS`` is ``twistd -n --pidfile= etcd FLAGS``."""
        ran: list[list[str]] = []
        from twisted.scripts import twistd

        self.patch(twistd, "run", lambda: ran.append(list(sys.argv)))
        self.patch(sys, "argv", ["twistedetcd", "--name=x"])
        tap.main()
        self.assertEqual([["twistedetcd", "-n", "--pidfile=", "etcd", "--name=x"]], ran)


class PluginTests(SynchronousTestCase):
    """Twisted finds us."""

    def test_twistd(self) -> None:
        """``twistd etcd`` exists, and leads to this module."""
        [plugin] = [plugin for plugin in getPlugins(IServiceMaker) if plugin.tapname == "etcd"]
        self.assertIs(makeService, plugin.makeService)
        self.assertIs(Options, plugin.options)

    def test_backends(self) -> None:
        """The engines are there, each with a line of help."""
        found = {plugin.name: plugin.help for plugin in getPlugins(IBackendFactory)}
        self.assertLessEqual({"lmdb", "memory"}, set(found))
        self.assertNotIn("", found.values())
