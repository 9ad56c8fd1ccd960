"""
The plugin for twistd and twist, which also applies the process-wide settings of a standalone member.

``twistd etcd FLAGS`` passes the raw flags to `twistedetcd.config.parse`.  Garbage collection, logging,
signals, the exit status and systemd notifications are handled here, because an application that embeds
`EtcdService` controls them itself.
"""

from __future__ import annotations

import atexit
import ctypes
import faulthandler
import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from platform import python_implementation
from typing import TYPE_CHECKING, Any

from twisted.application.service import IService, MultiService, Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, LogPublisher, globalLogPublisher
from twisted.python.components import Componentized
from twisted.python.failure import Failure
from twisted.python.logfile import LogFile as TwistdLogFile
from twisted.python.usage import Options as TwistedOptions

from twistedetcd.cli import aliases
from twistedetcd.cli.daemon import system
from twistedetcd.cli.daemon.journal import print_fatal_error
from twistedetcd.cli.daemon.logs import BufferedLogObserver, BufferedLogOutput, make_log_observer
from twistedetcd.cli.daemon.notify import SystemdNotifier
from twistedetcd.cli.daemon.startup_report import StartupStatusReporter
from twistedetcd.cli.daemon.watchdog import ReactorWatchdog
from twistedetcd.config import Config, EarlyExit, parse
from twistedetcd.config.root_password import with_root_password
from twistedetcd.errors import ConfigError, MemberError, MemberRemovedError, UsageError
from twistedetcd.protocols import yielding
from twistedetcd.sockets.listening import check_addresses_available
from twistedetcd.util.daemon_thread import run_in_daemon_thread
from twistedetcd.util.log_buffer import LogBuffer, flush_logs_before_exit
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logfiles import LogFile, parse_rotation_settings
from twistedetcd.util.logger import Logger
from twistedetcd.util.secret_keys import hide_secret_keys
from twistedetcd.util.thread_retry import start_or_retry
from twistedetcd.util.timer import Timer
from twistedetcd.util.twisted_private import exit_signal, get_log_observers

if TYPE_CHECKING:
    from twistedetcd.cli.tcp_proxy import GatewayConfig

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
# Larger allocations do go back to the kernel when they are freed.
_MALLOC_MMAP_THRESHOLD_BYTES = 8 * 1024 * 1024
_MALLOC_TRIM_THRESHOLD_BYTES = 64 * 1024 * 1024  # at the end of the heap
_GC_ALLOCATION_THRESHOLD = 100_000  # allocations; frequent collections would keep traversing every key
_ENABLED_PYPY_JIT_OPTIMIZATIONS = "rewrite:virtualize:string:pure:earlyforce:heap"
"""PyPy's JIT optimizations, except ``intbounds`` and ``unroll``."""
_IGNORED_SIGNALS = ("SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU", "SIGIO", "SIGPWR")
"""Signals that terminate a process by default, but that Go programs ignore."""
_CONFIG_FILE_LOADED_MESSAGE = (
    "loaded server configuration, other configuration command line flags and environment variables "
    "will be ignored if provided"
)
_FOREGROUND_WAIT_TIMEOUT_SECONDS = 2.0
"""How long ``twistd etcd`` waits for a daemon that depends on other processes before it reports success."""
_TWISTD_OPTIONS = frozenset(
    {
        "n",
        "nodaemon",
        "l",
        "logfile",
        "pidfile",
        "d",
        "rundir",
        "u",
        "uid",
        "g",
        "gid",
        "r",
        "reactor",
        "syslog",
    }
)
"""The usual options of twistd, none of which is a flag of etcd."""
_log = Logger()


class Options(TwistedOptions):
    """The flags of ``twistd etcd``, parsed by `twistedetcd.config.parse`."""

    synopsis = "[etcd's flags; --help lists them]"
    config: Config
    gateway: GatewayConfig | None = None
    has_log_flags = False

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        system.avoid_select_reactor()
        arguments = list(options or ())
        command = arguments[0] if arguments else ""
        wants_help = bool({"-h", "--help"} & {*arguments})
        try:
            if command == "gateway":
                from twistedetcd.cli import tcp_proxy  # A member does not need it.

                if wants_help:
                    raise EarlyExit(tcp_proxy.GATEWAY_USAGE_TEXT)
                self.gateway = tcp_proxy.parse_gateway_flags(arguments[1:])
            elif command == "alias":
                if wants_help:
                    raise EarlyExit(aliases.ALIASES_USAGE_TEXT)
                raise EarlyExit(aliases.create_aliases(arguments[1:], sys.argv[0]))
            else:
                self.config = _load_config(arguments)
                self.has_log_flags = _has_log_flags(self.config, arguments)
        except EarlyExit as early_exit:
            sys.stdout.write(early_exit.text)
            raise SystemExit(0) from None
        except UsageError as error:
            program = f"twistedetcd {command}" if command in ("gateway", "alias") else "twistedetcd"
            advice = _twistd_option_advice(error) or f"Try '{program} --help' for the flags."
            print_fatal_error(f"{error}\n{advice}")
            raise SystemExit(1 if command == "gateway" else 2) from None  # as each of etcd's does
        except ConfigError as error:
            print_fatal_error(hide_secret_keys(str(error)) + _client_command_advice(command))
            raise SystemExit(1) from None


def _twistd_option_advice(error: UsageError) -> str:
    """Return the correction if the unknown flag is an option of twistd, which the user has run."""
    name = str(error).removeprefix("flag provided but not defined: -").partition(";")[0]
    if name in _TWISTD_OPTIONS and os.path.basename(sys.argv[0]) == "twistd":
        return "Put the options of twistd before 'etcd', as in 'twistd -n etcd'."
    return ""


def _client_command_advice(command: str) -> str:
    """Return the correction if a word is a command of the client.  Its arguments may hold a password."""
    if not command or command.startswith("-"):
        return ""
    from twistedetcd.cli.ctl.commands import CTL_TOOL  # A member does not need it.

    if command not in CTL_TOOL.command_names:
        return ""
    client = aliases.sibling_program_name(os.path.basename(sys.argv[0]), "etcdctl")
    return f"\nThis program is the server. Use '{client} {command}' instead."


def _load_config(arguments: Sequence[str]) -> Config:
    """Parse the flags and read root's password, before the process changes its directory or its user."""
    if not os.environ.get("TWISTEDETCD_DEFAULT_DATA_DIRS"):  # Only the container image sets it.
        return with_root_password(parse(arguments, os.environ, _read_config_file))
    from twistedetcd.startup import image

    config = with_root_password(parse(arguments, image.flag_variables(os.environ), _read_config_file))
    config = image.with_image_settings(config, os.environ)
    image.become_volume_owner(config)
    return config


def _has_log_flags(config: Config, arguments: Sequence[str]) -> bool:
    """Return whether the user set a logging option, including an explicit ``--log-format json``."""
    return (
        (config.log_level, config.log_format, config.log_outputs) != ("info", "json", ("default",))
        or "ETCD_LOG_FORMAT" in os.environ
        or any(word.startswith(("--log-format", "-log-format")) for word in arguments)
    )


def _read_config_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


class CannotStartError(SystemExit, Exception):
    """
    A startup failure that ends the process and lets twistd clean up.

    As an `Exception`, it makes twistd remove its PID file.  As a `SystemExit`, it exits with ``status``
    and no traceback; the reason has already been logged.
    """

    def __init__(self, reason: str, status: int = 1) -> None:
        super().__init__(status)
        self._failure_reason = reason

    def __str__(self) -> str:
        return self._failure_reason


class StandaloneProcess(MultiService):
    """
    The root service of a standalone process: sets up signals, logging, tuning and systemd notifications.

    Args:
        own_log: Whether to log in etcd's format instead of using twistd's log.
        twistd: The options of twistd or twist, if one runs the process.
    """

    def __init__(self, own_log: bool, twistd: Any = None) -> None:
        super().__init__()
        self._uses_etcd_log_format = own_log
        self._is_run_by_twist = _is_twist(twistd)
        self._twistd_options = None if self._is_run_by_twist else twistd
        self._twistd_startup_status = StartupStatusReporter(self._twistd_options or {})
        self._log_buffers: list[LogBuffer[Any]] = []
        self._log_observer: ILogObserver | None = None
        self._is_ready = False
        self._stop_reason = "stopped during startup"
        self._systemd_notifier = SystemdNotifier(os.environ, os.getpid())  # before twistd's fork

    def log_observer(self) -> ILogObserver:
        """Return an observer with etcd's default log format, level and output."""
        return make_log_observer(self._add_buffered_log_output("stderr", sys.stderr), "info", "json")

    def _add_buffered_log_output(self, name: str, out: Any) -> BufferedLogOutput:
        output = BufferedLogOutput(name, out)
        self._log_buffers.append(output.buffer)
        return output

    def _start_buffering_log_outputs(self, clock: Any) -> None:
        """Keep log destinations from blocking the reactor, including those that twistd has set up."""
        if self._is_run_by_twist or isinstance(self._twistd_options, TwistedOptions):
            for other in get_log_observers(globalLogPublisher):
                if other is not self._log_observer:
                    buffered = BufferedLogObserver("twistd", other)
                    self._log_buffers.append(buffered.buffer)
                    globalLogPublisher.removeObserver(other)
                    globalLogPublisher.addObserver(buffered)
        start_or_retry(Timer(clock), self._start_log_threads)

    def _start_log_threads(self) -> None:
        while self._log_buffers:
            self._log_buffers[-1].start()
            self._log_buffers.pop()

    def setServiceParent(self, parent: Any) -> None:
        super().setServiceParent(parent)
        if self._uses_etcd_log_format and isinstance(parent, Componentized):
            self._log_observer = self.log_observer()
            parent.setComponent(ILogObserver, self._log_observer)

    def startService(self) -> None:
        from twisted.internet import reactor

        clock: Any = reactor
        use_monotonic_clock()  # before any timer is set
        if self._is_run_by_twist:  # It opens its log only after it has started the service.
            clock.callWhenRunning(self._start_buffering_log_outputs, clock)
        else:
            self._start_buffering_log_outputs(clock)
        yielding.is_standalone_process = True
        tune_allocator()
        tune_pypy_jit()
        make_reactor_stop_idempotent()
        dump_threads_on_sigquit()
        ignore_signals()
        system.increase_descriptor_limit()
        self._systemd_notifier.start(clock)
        self._systemd_notifier.extend_start_timeout()
        if os.getpid() != 1:  # PID 1 would never receive the signal; it keeps the handler from `launcher`
            signal.signal(signal.SIGINT, signal.SIG_DFL)  # a start that is interrupted has no traceback
        try:
            self._prepare_start()
            super().startService()
        except BaseException:
            self._systemd_notifier.stop_extending_timeout()
            flush_logs_before_exit()
            raise
        finally:
            # The reactor replaces only this handler, and a script's background jobs start with SIG_IGN.
            signal.signal(signal.SIGINT, signal.default_int_handler)
        if not self._is_ready:
            self._twistd_startup_status.take_over_status_pipe()

    def _prepare_start(self) -> None:
        """Run before the child services start, but after the logs are buffered, so that they cannot block."""

    def stopService(self) -> Deferred[Any]:
        self._systemd_notifier.stop_extending_timeout()
        self._systemd_notifier.stop_watchdog()
        self._systemd_notifier.notify("STOPPING=1")
        _log_shutdown_signal()
        # MultiService.stopService would leave failures unhandled until they are garbage collected.
        Service.stopService(self)
        stopping = [maybeDeferred(service.stopService) for service in reversed(list(self))]
        stopped = DeferredList([deferred.addErrback(self.handle_stop_failure) for deferred in stopping])
        stopped.addCallback(lambda _: self._twistd_startup_status.fail(self._stop_reason))
        stopped.addCallback(lambda _: self._systemd_notifier.stop())
        # No exit handler runs when twistd ends the process with the signal that stopped it.
        return stopped.addCallback(lambda _: flush_logs_before_exit())

    def mark_ready(self) -> None:
        """Report readiness and, on CPython, exempt the long-lived startup objects from garbage collection."""
        self._systemd_notifier.stop_extending_timeout()
        self._systemd_notifier.notify("READY=1")
        self._is_ready = True
        self._twistd_startup_status.succeed()
        gc.collect()
        _freeze_existing_objects()
        self._systemd_notifier.start_watchdog()

    def handle_stop_failure(self, failure: Failure) -> None:
        """Log a child service's failure to stop, and exit with status 1."""
        _log.failure("shutdown failed unexpectedly", failure)
        exit_with_failure()


class MemberProcess(StandaloneProcess):
    """
    A standalone member.  It exits with status 1 if the member cannot start or fails, and 0 if it is removed.

    Args:
        config: The member's configuration.
        own_log: Whether to log in etcd's format instead of using twistd's log.
        twistd: The options of twistd or twist, if one runs the process.
    """

    def __init__(self, config: Config, own_log: bool, twistd: Any = None) -> None:
        # Imported here, after `makeService` has tuned the garbage collector, and not for --help.
        from twistedetcd.service import EtcdService

        super().__init__(own_log, twistd)
        self._config = config
        # `_prepare_start` logs the warnings, because they may explain why its check of the ports fails.
        self._etcd_service = EtcdService(replace(config, warnings=()), on_fatal=self._on_fatal_error)
        self._etcd_service.keeps_relative_paths = True
        self._etcd_service.owns_process = True
        self._awaited = ""
        self._etcd_service.on_waiting = self._prepare_for_indefinite_wait
        self._etcd_service.on_reopening = self._prepare_for_reopening
        self._etcd_service.setServiceParent(self)
        # on_fatal has reported a failure to start.
        self._etcd_service.ready.addCallbacks(lambda _: self.mark_ready(), lambda _: None)

    def log_observer(self) -> ILogObserver:
        """Return an observer for the configured log format, level and outputs."""
        return _open_log_observer(
            self._config, _twistd_log_path(self._twistd_options), self._add_buffered_log_output
        )

    def _on_fatal_error(self, failure: Failure) -> None:
        self._stop_reason = failure.getErrorMessage()
        if failure.check(MemberRemovedError):
            _stop_reactor()  # status 0, so that a supervisor does not restart it
        else:
            exit_with_failure()

    def _prepare_for_indefinite_wait(self, awaited: str) -> None:
        """
        Prepare for a startup step that can wait indefinitely, such as waiting for a quorum.

        Fail early if a port cannot be bound, and limit how long ``twistd`` stays in the foreground.
        """
        from twisted.internet import reactor

        from twistedetcd.startup.awaited_step import AwaitedStep
        from twistedetcd.startup.port_checks import client_address_groups, peer_address_groups

        previous, self._awaited = self._awaited, awaited
        if AwaitedStep.QUIET_PERIOD in (previous, awaited):
            return  # It interrupts a step that has been prepared for.
        if awaited in (AwaitedStep.RIVALS, AwaitedStep.PROMOTION):
            return  # The peer port is open, and the wait for a quorum has set the limit.
        config = self._config
        # The process that holds the lock probably holds the ports too.
        if awaited != AwaitedStep.DIRECTORY_LOCK:
            # Client ports are opened only once there is a quorum, which may be much later.
            check_addresses_available([*client_address_groups(config), *peer_address_groups(config)])
        if self._twistd_options and not self._twistd_options["nodaemon"]:
            clock: Any = reactor
            clock.callWhenRunning(
                clock.callLater, _FOREGROUND_WAIT_TIMEOUT_SECONDS, self._on_foreground_wait_timeout
            )

    def _prepare_for_reopening(self) -> None:
        """Allow for a second start, which may block for as long as the first, and free the old member."""
        if not self._is_ready:
            return
        self._is_ready = False
        self._systemd_notifier.exempt_from_watchdog()
        if hasattr(gc, "unfreeze"):  # not on PyPy
            gc.unfreeze()
        self._etcd_service.ready.addCallbacks(lambda _: self.mark_ready(), lambda _: None)

    def _on_foreground_wait_timeout(self) -> None:
        if self.running and not self._is_ready:
            # With Type=forking, systemd starts its timer when the foreground command exits.
            self._systemd_notifier.exempt_from_watchdog()
            self._twistd_startup_status.succeed()

    def _prepare_start(self) -> None:
        from twistedetcd.startup import port_checks

        config = self._config
        if config.config_file:
            log_event(_log.info, _CONFIG_FILE_LOADED_MESSAGE, path=config.config_file)
        for warning in config.warnings:
            _log.warn("{reason}", reason=warning)  # "warning" means something else to Twisted
        groups = port_checks.client_address_groups(config) + port_checks.peer_address_groups(config)
        port_checks.check_ports_before_bootstrap(config, groups)

    def startService(self) -> None:
        from twisted.internet import reactor

        from twistedetcd.server.messaging.storage_reports import stall_threshold_seconds

        try:
            super().startService()
        except (MemberError, MemberRemovedError) as error:
            _log.critical("The member cannot start: {reason}", reason=str(error))
            # twistd's own report spends a third of its 100 bytes on the class name.  Ours waits for the
            # exit, when the PID file is gone.
            if self._twistd_options:
                self._twistd_startup_status.take_over_status_pipe()
                atexit.register(self._twistd_startup_status.fail, str(error))
            raise CannotStartError(str(error), 0 if isinstance(error, MemberRemovedError) else 1) from None
        # Twice the limit for a stall, because this also ends the calls that would only have been late.
        limit_seconds = 2 * stall_threshold_seconds(self._config.election_timeout_ms / 1000)
        ReactorWatchdog(reactor, limit_seconds).setServiceParent(self)

    def handle_stop_failure(self, failure: Failure) -> None:
        if not failure.check(MemberError):
            super().handle_stop_failure(failure)
            return
        _log.critical("stopping the member: {reason}", reason=failure.getErrorMessage())
        exit_with_failure()


class GatewayProcess(StandaloneProcess):
    """
    A standalone TCP gateway.  It exits with status 1 if the gateway cannot start.

    Args:
        config: The gateway's configuration.
        own_log: Whether to log in etcd's format instead of using twistd's log.
        twistd: The options of twistd or twist, if one runs the process.
    """

    def __init__(self, config: GatewayConfig, own_log: bool, twistd: Any = None) -> None:
        from twisted.internet import reactor

        from twistedetcd.cli.tcp_proxy import GatewayService

        super().__init__(own_log, twistd)
        GatewayService(config, reactor, exit_with_failure, on_ready=self.mark_ready).setServiceParent(self)


def _is_twist(runner_options: Any) -> bool:
    """Return whether these are the options of ``twist``, whose class is private, and not of ``twistd``."""
    return runner_options is not None and "logFile" in runner_options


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

    def rotate() -> None:
        rotating = run_in_daemon_thread(running, file.rotate)
        rotating.addErrback(lambda failure: _log.failure("failed to rotate the log", failure))

    signal.signal(signal.SIGUSR1, lambda *_: running.callFromThread(rotate))
    return file


def _open_log_observer(
    config: Config, twistd_log: str | None, buffered: Callable[[str, Any], BufferedLogOutput]
) -> ILogObserver:
    """Open the configured log outputs; ``twistd_log``, if given, replaces the standard streams."""
    rotation = (
        parse_rotation_settings(config.log_rotation_config_json) if config.enable_log_rotation else None
    )
    # systemd forwards a service's stderr to the journal.
    streams = dict.fromkeys(("default", "stderr", "systemd/journal"), sys.stderr) | {"stdout": sys.stdout}
    outputs: dict[Any, str] = {}
    names = [twistd_log if twistd_log and name in streams else name for name in config.log_outputs]
    for name in dict.fromkeys(names):
        try:
            if name not in config.log_outputs:
                outputs[_open_twistd_log(name)] = "twistd"
            else:
                # Rotation reopens the file, and twistd may change the working directory before that.
                out = streams.get(name) or LogFile(os.path.abspath(name), rotation)
                outputs[out] = "stderr" if out is sys.stderr else name
        except OSError as error:
            print_fatal_error(f"--log-outputs: cannot open {name}: {error.strerror}")
            raise SystemExit(1) from None
    observers = [
        make_log_observer(buffered(name, out), config.log_level, config.log_format)
        for out, name in outputs.items()
    ]
    return observers[0] if len(observers) == 1 else LogPublisher(*observers)


def _log_shutdown_signal() -> None:
    """Log the name of the signal that triggered shutdown, if there was one."""
    from twisted.internet import reactor

    number = exit_signal(reactor)
    if number is not None:
        name = str(signal.strsignal(number)).lower()
        log_event(_log.info, "received signal; shutting down", signal=name)


def make_reactor_stop_idempotent() -> None:
    """
    Make ``reactor.stop`` idempotent.

    A second signal, or a failure during shutdown, would otherwise end the log with a misleading traceback.
    """
    from twisted.internet import reactor

    stopping: Any = reactor
    stop = stopping.stop

    def stop_if_running() -> None:
        with suppress(ReactorNotRunning):
            stop()

    stopping.stop = stop_if_running


def dump_threads_on_sigquit() -> None:
    """Make SIGQUIT dump all thread stacks, even if the reactor hangs, and exit with status 2 as Go does."""
    signal.signal(signal.SIGQUIT, lambda *_: os._exit(2))
    faulthandler.register(signal.SIGQUIT, file=2, all_threads=True, chain=True)


def ignore_signals() -> None:
    """Ignore the signals that Go programs ignore, unless they have a handler, like twistd's for SIGUSR1."""
    for name in _IGNORED_SIGNALS:
        number = getattr(signal, name, None)  # not every system has all
        if number is not None and signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.SIG_IGN)


def tune_allocator() -> None:
    """
    Make glibc keep freed memory for reuse; other C libraries are unaffected.

    By default it returns large blocks to the kernel, which then zeroes the same pages for every response.
    That costs a third to a half of the time for a range of 1,000 keys.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, _MALLOC_MMAP_THRESHOLD_BYTES)
        mallopt(_M_TRIM_THRESHOLD, _MALLOC_TRIM_THRESHOLD_BYTES)


def tune_pypy_jit() -> None:
    """
    Disable two JIT optimizations on PyPy, for which support is experimental.

    With integer bounds analysis, PyPy 7.3.19 discards the compiled apply loop when the workload changes,
    which halves throughput.  Loop unrolling lengthens warm-up.
    """
    if python_implementation() == "PyPy":
        import_module("pypyjit").set_param(f"enable_opts={_ENABLED_PYPY_JIT_OPTIMIZATIONS}")


def use_monotonic_clock() -> None:
    """
    Switch the reactor to the monotonic clock, so that setting the wall clock back does not delay timers.

    Call this after twistd forks and before any timer is scheduled.
    """
    from twisted.internet import reactor

    clock: Any = reactor
    if not clock.getDelayedCalls():
        clock.seconds = time.monotonic


def exit_with_failure() -> None:
    """End the process with status 1, once its services have stopped."""
    atexit.register(_flush_and_exit_with_failure)
    _stop_reactor()


def _stop_reactor() -> None:
    from twisted.internet import reactor

    stopping: Any = reactor
    stopping.callWhenRunning(stopping.stop)


def _flush_and_exit_with_failure() -> None:
    # twistd ends with status 0 whenever its reactor stopped by itself.  By now it has removed its pid file.
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1)


def makeService(options: Options) -> IService:
    """Create the service that ``twistd etcd`` runs, without opening any resources."""
    if hasattr(gc, "set_threshold"):  # not on PyPy
        gc.set_threshold(_GC_ALLOCATION_THRESHOLD, 50, 50)
    gc.disable()  # Imports leave almost no garbage, and looking for it would take a tenth of the start.
    try:
        process = _build_process(options)
        _freeze_existing_objects()  # the modules, which no collection then needs to traverse
    finally:
        gc.enable()
    return process


def _build_process(options: Options) -> StandaloneProcess:
    twistd: Any = options.parent
    is_twist = _is_twist(twistd)
    if twistd and twistd.get("rundir") == os.curdir and not twistd.get("chroot"):
        _require_accessible_working_directory()
    path = None if is_twist else _twistd_log_path(twistd)
    own_log = path is None and not is_twist
    if options.gateway is not None:
        return GatewayProcess(options.gateway, own_log, twistd)
    config = options.config
    if options.has_log_flags and twistd:
        if is_twist or twistd.get("logger") or (twistd.get("syslog") and not own_log):
            cause = "twist: put its own logging options before 'etcd'" if is_twist else "--logger or --syslog"
            warning = f"--log-level, --log-format and --log-outputs are ignored with {cause}"
            config = replace(config, warnings=(*config.warnings, warning))
        else:
            own_log = path != "-" or bool(twistd["nodaemon"])  # twistd refuses stdout for a daemon
    return MemberProcess(config, own_log, twistd)


def _require_accessible_working_directory() -> None:
    """Exit with the remedy if twistd's own ``chdir`` would end in a traceback."""
    try:
        os.chdir(os.curdir)
    except OSError as error:
        # Changing to another directory here would silently change the meaning of every relative path.
        print_fatal_error(
            f"cannot enter the working directory ({error.strerror}); "
            "change to a directory that this user may enter, for example with 'cd /'"
        )
        raise SystemExit(1) from None


def _freeze_existing_objects() -> None:
    if hasattr(gc, "freeze"):  # not on PyPy
        gc.freeze()


def main() -> None:
    """Run the ``twistedetcd`` command, which is equivalent to ``twistd -n --pidfile= etcd``."""
    system.set_process_name(sys.argv)
    system.avoid_select_reactor()
    from twisted.scripts.twistd import run

    sys.argv[1:1] = ["-n", "--pidfile=", "etcd"]
    run()
