"""
tap: the plugin that twistd runs, and the only module that changes settings of the whole process.

``twistd etcd FLAGS`` hands the raw flags to `twistedetcd.config.parse`.  The garbage collector, the log, the
signals and the exit status are set here, and the service manager is told, because an application that embeds
`EtcdService` decides about them itself.
"""

from __future__ import annotations

import atexit
import ctypes
import faulthandler
import gc
import os
import resource
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from platform import python_implementation
from typing import Any

from twisted.application.service import IService, MultiService, Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, Logger, LogPublisher
from twisted.python.components import Componentized
from twisted.python.failure import Failure
from twisted.python.logfile import LogFile as TwistdLogFile
from twisted.python.usage import Options as TwistedOptions

from twistedetcd.cli import aliases
from twistedetcd.cli import tcp_proxy as gateway
from twistedetcd.cli.daemon import StartupStatus
from twistedetcd.cli.logs import observer
from twistedetcd.cli.notify import Notifier
from twistedetcd.cli.tcp_proxy import GatewayConfig, GatewayService, parse_gateway
from twistedetcd.config import Answered, Config, parse
from twistedetcd.errors import ConfigError, MemberError, MemberRemovedError, UsageError
from twistedetcd.protocols import yielding
from twistedetcd.service import EtcdService
from twistedetcd.sockets.listening import check_available
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logfiles import LogFile, parse_rotation
from twistedetcd.util.twisted_private import exit_signal

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
_MAPPED_BYTES_MIN = 8 * 1024 * 1024  # larger allocations do go back to the kernel when they are freed
_KEPT_BYTES_MAX = 64 * 1024 * 1024  # at the end of the heap
_COLLECT_AFTER = 100_000  # allocations: the collector must not go through a million keys every turn
_OPTIMISATIONS = "rewrite:virtualize:string:pure:earlyforce:heap"
"""Those that PyPy's compiler carries out: all but ``intbounds`` and ``unroll``."""
_MEANINGLESS = ("SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU", "SIGIO", "SIGPWR")
"""Signals that end a process which says nothing about them."""
_LOADED = (
    "loaded server configuration, other configuration command line flags and environment variables "
    "will be ignored if provided"
)
_STARTUP_WAIT_SECONDS = 2.0
"""How long ``twistd etcd`` waits for a daemon that depends on other processes before it reports success."""
_USAGES = {"gateway": gateway.USAGE, "alias": aliases.USAGE}
"""The commands beside the member itself, and what there is to say about each."""
_log = Logger()


class Options(TwistedOptions):
    """The flags of ``twistd etcd``; their one parser is `twistedetcd.config.parse`."""

    synopsis = "[etcd's flags; --help lists them]"
    config: Config
    gateway: GatewayConfig | None = None
    has_log_flags = False

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        words = list(options or ())
        command = words[0] if words else ""
        try:
            if command in _USAGES and {"-h", "--help"} & {*words}:
                raise Answered(_USAGES[command])
            if command == "gateway":
                self.gateway = parse_gateway(words[1:])
            elif command == "alias":
                raise Answered(aliases.alias(words[1:], sys.argv[0]))
            else:
                self.config = parse(words, os.environ, _read_file)
                self.has_log_flags = _has_log_flags(self.config, words)
        except Answered as answer:
            sys.stdout.write(answer.text)
            raise SystemExit(0) from None
        except UsageError as error:
            called = f"twistedetcd {command}" if command in _USAGES else "twistedetcd"
            sys.stderr.write(f"{error}\nTry '{called} --help' for the flags.\n")
            raise SystemExit(1 if command == "gateway" else 2) from None  # as each of etcd's does
        except ConfigError as error:
            sys.stderr.write(f"{error}\n")
            raise SystemExit(1) from None


def _has_log_flags(config: Config, words: Sequence[str]) -> bool:
    """Return whether logging was configured; explicitly asking for the default format counts."""
    return (
        (config.log_level, config.log_format, config.log_outputs) != ("info", "json", ("default",))
        or "ETCD_LOG_FORMAT" in os.environ
        or any(word.startswith(("--log-format", "-log-format")) for word in words)
    )


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


class CannotStartError(SystemExit, Exception):
    """
    An exit that twistd cleans up after.

    As an exception it makes twistd remove its pid file and tell the shell that waits for a daemon; as an exit
    it ends the process with its status and without a traceback: the log has said why.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(1)
        self._reason = reason

    def __str__(self) -> str:
        return self._reason


class OwnProcess(MultiService):
    """
    A process whose purpose is what it serves; its settings and signals, its log and its manager are ours.

    Args:
        own_log: Whether the log is ours to write, as etcd does, or twistd's.
        twistd: The options of twistd, if it runs the process.
    """

    def __init__(self, own_log: bool, twistd: Any = None) -> None:
        super().__init__()
        self._own_log = own_log
        self._twistd = twistd
        self._status = StartupStatus(twistd or {})
        self._is_ready = False
        self._stop_reason = "stopped during startup"
        self._manager = Notifier(os.environ, os.getpid())  # before twistd's fork

    def log_observer(self) -> ILogObserver:
        """The log as etcd writes it when no flag says otherwise."""
        return observer(sys.stderr, "info", "json")

    def setServiceParent(self, parent: Any) -> None:
        super().setServiceParent(parent)
        if self._own_log and isinstance(parent, Componentized):
            parent.setComponent(ILogObserver, self.log_observer())

    def startService(self) -> None:
        from twisted.internet import reactor

        yielding.standalone = True
        keep_memory()
        keep_time()
        keep_compiled()
        stop_once()
        print_threads()
        go_on()
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # each client needs one
        clock: Any = reactor
        self._manager.begin(clock)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # a start that is interrupted has no traceback
        try:
            super().startService()
        finally:
            # The reactor takes over from this handler only.  A shell that starts a process in the background
            # for a script has the signal ignored.
            signal.signal(signal.SIGINT, signal.default_int_handler)
        if not self._is_ready:
            self._status.postpone()

    def stopService(self) -> Deferred[Any]:
        self._manager.tell("STOPPING=1")
        _tell_signal()
        # As MultiService does, which leaves a failure to be found, with its traceback, as garbage.
        Service.stopService(self)
        stopping = [maybeDeferred(service.stopService) for service in reversed(list(self))]
        stopped = DeferredList([one.addErrback(self.not_stopped) for one in stopping])
        stopped.addCallback(lambda _: self._status.fail(self._stop_reason))
        return stopped.addCallback(lambda _: self._manager.end())

    def settled(self) -> None:
        """
        Tell the manager, and exempt all objects of now from garbage collection, since they stay.

        PyPy's collector looks at old objects seldom, and cannot be told.
        """
        self._manager.tell("READY=1")
        self._is_ready = True
        self._status.succeed()
        gc.collect()
        if hasattr(gc, "freeze"):
            gc.freeze()
            gc.set_threshold(_COLLECT_AFTER, 50, 50)

    def not_stopped(self, failure: Failure) -> None:
        """A service could not stop as it should."""
        _log.failure("What failed at the end was not expected", failure)
        end_failed()


class MemberProcess(OwnProcess):
    """
    The process of one member: it ends, with status 1, when the member cannot start or go on.

    So it is for one that was removed from its cluster.

    Args:
        config: The member's.
        own_log: As for `OwnProcess`.
        twistd: As for `OwnProcess`.
    """

    def __init__(self, config: Config, own_log: bool, twistd: Any = None) -> None:
        super().__init__(own_log, twistd)
        self._config = config
        self._etcd = EtcdService(config, on_fatal=self._failed)
        self._etcd.on_waiting = self._waiting
        self._etcd.setServiceParent(self)
        # on_fatal has reported a failure to start.
        self._etcd.ready.addCallbacks(lambda _: self.settled(), lambda _: None)

    def log_observer(self) -> ILogObserver:
        """The log that the configuration describes."""
        return _observer(self._config, _twistd_log_path(self._twistd))

    def _failed(self, failure: Failure) -> None:
        self._stop_reason = failure.getErrorMessage()
        end_failed()

    def _waiting(self, awaited: str) -> None:
        """Fail now if a port is unusable, and limit how long the ``twistd`` command waits."""
        from twisted.internet import reactor

        config = self._config
        if awaited != "lock":  # The process that holds the lock probably holds the ports too.
            # Client ports are opened only once there is a quorum, which may be much later.
            groups = [(config.client_addresses, config.socket_reuse_port), (config.http_addresses, False)]
            if config.peer_transport == "tcp":
                groups.append((config.peer_addresses, False))
            check_available(groups)
        if self._twistd and not self._twistd["nodaemon"]:
            clock: Any = reactor
            clock.callWhenRunning(clock.callLater, _STARTUP_WAIT_SECONDS, self._still_waiting)

    def _still_waiting(self) -> None:
        if self.running:
            self._status.succeed()

    def startService(self) -> None:
        if self._config.config_file:
            log_event(_log.info, _LOADED, path=self._config.config_file)
        for warning in self._config.warnings:
            _log.warn("{reason}", reason=warning)  # "warning" means something else to Twisted
        try:
            super().startService()
        except (MemberError, MemberRemovedError) as error:
            _log.critical("The member cannot start: {reason}", reason=str(error))
            raise CannotStartError(str(error)) from None

    def not_stopped(self, failure: Failure) -> None:
        if not failure.check(MemberError):
            super().not_stopped(failure)
            return
        _log.critical("The member stops: {reason}", reason=failure.getErrorMessage())
        end_failed()


class GatewayProcess(OwnProcess):
    """
    The process of one gateway: it ends, with status 1, when the gateway cannot start.

    Args:
        config: What the command was told.
        own_log: As for `OwnProcess`.
        twistd: As for `OwnProcess`.
    """

    def __init__(self, config: GatewayConfig, own_log: bool, twistd: Any = None) -> None:
        from twisted.internet import reactor

        super().__init__(own_log, twistd)
        GatewayService(config, reactor, end_failed, on_ready=self.settled).setServiceParent(self)


def _twistd_log_path(twistd: Any) -> str | None:
    """Return the file that twistd would log to, ``-`` for stdout, or ``None`` if it has none."""
    if not twistd:
        return None
    return twistd["logfile"] or (None if twistd["nodaemon"] else "twistd.log")


def _open_twistd_log(path: str) -> Any:
    """Open twistd's log file, rotated as twistd does it: by size and on SIGUSR1."""
    from twisted.internet import reactor

    if path == "-":
        return sys.stdout
    running: Any = reactor
    file = TwistdLogFile.fromFullPath(path)
    signal.signal(signal.SIGUSR1, lambda *_: running.callFromThread(file.rotate))
    return file


def _observer(config: Config, twistd_log: str | None) -> ILogObserver:
    """Open the configured log outputs; ``twistd_log``, if given, replaces the standard streams."""
    rotation = parse_rotation(config.log_rotation_config_json) if config.enable_log_rotation else None
    # The manager of a service hands to the journal what it says on stderr.
    streams = dict.fromkeys(("default", "stderr", "systemd/journal"), sys.stderr) | {"stdout": sys.stdout}
    outs: list[Any] = []
    names = [twistd_log if twistd_log and name in streams else name for name in config.log_outputs]
    for name in dict.fromkeys(names):
        try:
            if name not in config.log_outputs:
                outs.append(_open_twistd_log(name))
            else:
                # Rotation reopens the file, and twistd may change the working directory before that.
                outs.append(streams.get(name) or LogFile(os.path.abspath(name), rotation))
        except OSError as error:
            sys.stderr.write(f"--log-outputs: cannot open {name}: {error.strerror}\n")
            raise SystemExit(1) from None
    observers = [observer(out, config.log_level, config.log_format) for out in dict.fromkeys(outs)]
    return observers[0] if len(observers) == 1 else LogPublisher(*observers)


def _tell_signal() -> None:
    """Log which signal stops the process, if one does."""
    from twisted.internet import reactor

    number = exit_signal(reactor)
    if number is not None:
        name = str(signal.strsignal(number)).lower()
        log_event(_log.info, "received signal; shutting down", signal=name)


def stop_once() -> None:
    """
    Have the reactor take a second call of ``stop`` for the first.

    It may come by another signal, or because the member failed while it was stopping.  Twisted's own raises
    an error then, whose traceback would be the last that the log says.
    """
    from twisted.internet import reactor

    stopping: Any = reactor
    stop = stopping.stop

    def stop_if_running() -> None:
        with suppress(ReactorNotRunning):
            stop()

    stopping.stop = stop_if_running


def print_threads() -> None:
    """
    Have SIGQUIT print to stderr what every thread does, and end the process with status 2, as Go's does.

    It is printed at once, even if the reactor hangs.
    """
    signal.signal(signal.SIGQUIT, lambda *_: os._exit(2))
    faulthandler.register(signal.SIGQUIT, file=2, all_threads=True, chain=True)


def go_on() -> None:
    """
    Have the process go on after signals that mean nothing to it, as a program in Go does.

    One that has a handler keeps it: with SIGUSR1 twistd begins its log file anew.
    """
    for name in _MEANINGLESS:
        number = getattr(signal, name, None)  # not every system has all
        if number is not None and signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.SIG_IGN)


def keep_memory() -> None:
    """
    Have the C library keep freed memory for the next allocations.

    glibc returns large pieces to the kernel at once, which then clears the same pages for every answer: a
    third to a half of what a range of 1,000 keys cost.  Other C libraries do not have this call.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES_MIN)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES_MAX)


def keep_compiled() -> None:
    """
    Have PyPy's compiler leave out two of its optimisations.

    With what it concludes of the bounds of integers, PyPy 7.3.19 gives up the loop that applies entries when
    the load changes, and goes on at half the speed.  To unroll loops makes the start longer.
    """
    if python_implementation() == "PyPy":
        import_module("pypyjit").set_param(f"enable_opts={_OPTIMISATIONS}")


def keep_time() -> None:
    """
    Have the reactor use the monotonic clock.

    Its own is the wall clock: once that is set back by an hour, no timer would fire for an hour.  Call this
    before the reactor has its first timer, which would be due by the old clock: after twistd's fork, and
    before anything is started.
    """
    from twisted.internet import reactor

    clock: Any = reactor
    if not clock.getDelayedCalls():
        clock.seconds = time.monotonic


def end_failed() -> None:
    """End the process with status 1, once its services have stopped."""
    from twisted.internet import reactor

    stopping: Any = reactor
    atexit.register(_exit_failed)
    stopping.callWhenRunning(stopping.stop)


def _exit_failed() -> None:
    # twistd ends with status 0 whenever its reactor stopped by itself.  By now it has removed its pid file.
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1)


def makeService(options: Options) -> IService:
    """Make the service that ``twistd etcd`` runs; opens nothing."""
    twistd: Any = options.parent
    path = _twistd_log_path(twistd)
    own_log = path is None
    if options.gateway is not None:
        return GatewayProcess(options.gateway, own_log, twistd)
    config = options.config
    if options.has_log_flags and twistd:
        if twistd.get("logger") or (twistd.get("syslog") and not own_log):
            warning = "--log-level, --log-format and --log-outputs are ignored with --logger or --syslog"
            config = replace(config, warnings=(*config.warnings, warning))
        else:
            own_log = path != "-" or bool(twistd["nodaemon"])  # twistd refuses stdout for a daemon
    return MemberProcess(config, own_log, twistd)


def main() -> None:
    """The console script ``twistedetcd``: ``twistd -n --pidfile= etcd``, with the flags that follow."""
    from twisted.scripts.twistd import run

    sys.argv[1:1] = ["-n", "--pidfile=", "etcd"]
    run()
