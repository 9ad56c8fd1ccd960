"""Opens the log outputs of a standalone process, and keeps them from blocking the reactor."""

import os
import signal
import sys
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.logger import ILogObserver, LogPublisher, globalLogPublisher
from twisted.python.logfile import LogFile as TwistdLogFile

from twistedetcd.cli.daemon.journal import exit_with_error
from twistedetcd.cli.daemon.logs import BufferedLogObserver, BufferedLogOutput, make_log_observer
from twistedetcd.config import Config
from twistedetcd.util.daemon_thread import run_in_daemon_thread
from twistedetcd.util.log_buffer import LogBuffer
from twistedetcd.util.logfiles import LogFile, parse_rotation_settings
from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_retry import start_or_retry
from twistedetcd.util.timer import Timer
from twistedetcd.util.twisted_private import get_log_observers

_log = Logger()


class LogOutputs:
    """The destinations of the log.  Each is written directly until `start_buffering` gives it a thread."""

    def __init__(self) -> None:
        self._unstarted_buffers: list[LogBuffer[Any]] = []

    def open_default(self) -> ILogObserver:
        """Return an observer with etcd's default log format, level and output."""
        return make_log_observer(self._add_output("stderr", sys.stderr), "info", "json")

    def open_configured(self, config: Config, twistd_log: str | None) -> ILogObserver:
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
                exit_with_error(f"--log-outputs: cannot open {name}: {error.strerror}")
        observers = [
            make_log_observer(self._add_output(name, out), config.log_level, config.log_format)
            for out, name in outputs.items()
        ]
        return observers[0] if len(observers) == 1 else LogPublisher(*observers)

    def _add_output(self, name: str, out: Any) -> BufferedLogOutput:
        output = BufferedLogOutput(name, out)
        self._unstarted_buffers.append(output.buffer)
        return output

    def adopt_twistd_observers(self, own_observer: ILogObserver | None) -> None:
        """Put a buffer before each observer that twistd or twist has installed, except ``own_observer``."""
        for other in get_log_observers(globalLogPublisher):
            if other is not own_observer:
                buffered = BufferedLogObserver("twistd", other)
                self._unstarted_buffers.append(buffered.buffer)
                globalLogPublisher.removeObserver(other)
                globalLogPublisher.addObserver(buffered)

    def start_buffering(self, clock: IReactorTime) -> None:
        """Start the threads that write the outputs.  Call this after twistd has forked."""
        start_or_retry(Timer(clock), self._start_threads)

    def _start_threads(self) -> None:
        while self._unstarted_buffers:
            self._unstarted_buffers[-1].start()
            self._unstarted_buffers.pop()


def twistd_log_path(twistd: Any) -> str | None:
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
