"""The ``watch`` command, which prints key changes as they happen."""

import os
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredQueue

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.reading import split_quoted_arguments
from twistedetcd.cli.errors import EXIT_INTERRUPTED, EXIT_INVALID_INPUT, CommandError, bad_arguments_error
from twistedetcd.cli.flags import INT_TYPE, SWITCH_TYPE, CommandLineError, Flag, parse_flags
from twistedetcd.cli.numbers import quoted
from twistedetcd.client.txn import prefix, range_of
from twistedetcd.errors import (
    AuthFailedError,
    Code,
    CompactedError,
    EtcdError,
    FutureRevisionError,
    NoLeaderError,
)
from twistedetcd.interfaces import IOpenCall
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse
from twistedetcd.raft.describe import quoted as quoted_bytes

WATCH_RPC_PATH = "/etcdserverpb.Watch/Watch"
RECONNECT_DELAY_SECONDS = 0.5
BROADCAST_WATCH_ID = -1
"""The watch ID of a response that applies to all watches on the stream."""
BAD_ARGUMENT_COUNT_MESSAGE = "bad number of arguments"
_WATCH_FLAGS = (
    Flag("interactive", SWITCH_TYPE, "false", "Read watch and progress commands from standard input", "i"),
    Flag("prefix", SWITCH_TYPE, "false", "Watch every key that starts with [key]"),
    Flag("prev-kv", SWITCH_TYPE, "false", "Also print the value that each change replaced"),
    Flag(
        "progress-notify",
        SWITCH_TYPE,
        "false",
        "Print the current revision at intervals while nothing changes",
    ),
    Flag("rev", INT_TYPE, "0", "Replay changes from this revision; 0 means only new changes"),
)


class _WatchWithEventCommand(NamedTuple):
    """A watch request, and an optional program to run for each event."""

    request: WatchCreateRequest
    command: Sequence[str]


def split_range_and_command(
    line: Sequence[str], words: Sequence[str], environ: Mapping[str, str]
) -> tuple[Sequence[str], Sequence[str]]:
    """
    Split the arguments of ``watch`` into the key range and the program after ``--``.

    Args:
        line: All arguments after ``watch``.
        words: The positional arguments.
        environ: May supply the range through ``ETCDCTL_WATCH_KEY`` and ``ETCDCTL_WATCH_RANGE_END``.

    Raises:
        CommandError: Both the arguments and the environment give a key, or nothing follows ``--``.
    """
    command: Sequence[str] = ()
    if "--" in line:
        command = line[line.index("--") + 1 :]
        if not command:
            raise bad_arguments_error(f"{BAD_ARGUMENT_COUNT_MESSAGE} (found separator --, but no commands)")
        words = words[: -len(command)]
    key, end = environ.get("ETCDCTL_WATCH_KEY", ""), environ.get("ETCDCTL_WATCH_RANGE_END", "")
    if key:
        if words:
            raise bad_arguments_error(f"{BAD_ARGUMENT_COUNT_MESSAGE} (found conflicting environment key)")
        words = [key, end] if end else [key]
    return words, command


def build_watch_request(words: Sequence[str], flags: Mapping[str, Any]) -> WatchCreateRequest:
    """
    Build a watch request from the arguments and flags.

    Raises:
        CommandError: The key is missing, or a range end is combined with ``--prefix``.
    """
    if not words:
        raise bad_arguments_error(BAD_ARGUMENT_COUNT_MESSAGE)
    first = os.fsencode(words[0])
    keys: dict[str, Any] = {"key": first}
    if len(words) == 2:
        if flags["prefix"]:
            raise bad_arguments_error("`range_end` and `--prefix` are mutually exclusive")
        keys["range_end"] = os.fsencode(words[1])
    elif flags["prefix"]:
        keys = range_of(*prefix(first))
    return WatchCreateRequest(
        **keys,
        start_revision=flags["rev"],
        prev_kv=flags["prev-kv"],
        progress_notify=flags["progress-notify"],
    )


class _WatchStream:
    """A stream that multiplexes watches, and resumes them after a lost connection."""

    def __init__(self, ctl: Invocation) -> None:
        self._ctl = ctl
        self._watches_by_id: dict[int, _WatchWithEventCommand] = {}
        self._open_watch_call: IOpenCall | None = None
        self._watch_id_counter = count(1)

    def add_watch(self, watch: _WatchWithEventCommand) -> None:
        watch_id = watch.request.watch_id = next(self._watch_id_counter)
        self._watches_by_id[watch_id] = watch
        self._send_watch_request(create_request=watch.request)

    def request_progress(self) -> None:
        """Request a progress notification: the revision up to which all events have been sent."""
        self._send_watch_request(progress_request=WatchProgressRequest())

    def _send_watch_request(self, **request: Any) -> None:
        if self._open_watch_call is not None:
            self._open_watch_call.send(WatchRequest(**request), lasts=True)

    async def run(self, run_forever: bool = False) -> None:
        """
        Print events until all watches have been cancelled.

        Args:
            run_forever: Keep running with no watches, because more may be added.
        """
        ctl = self._ctl
        # A member without a leader receives no events, while another member may still have a leader.
        channel = ctl.runtime.connect(ctl.global_flag_values, await ctl.endpoints(), requires_leader=True)
        while self._watches_by_id or run_forever:
            responses: DeferredQueue[Any] = DeferredQueue()
            self._open_watch_call = call = channel.open(WATCH_RPC_PATH, responses.put)
            call.ended.addBoth(responses.put)  # None, or a failure, which `get` raises
            for watch in self._watches_by_id.values():
                self._send_watch_request(create_request=watch.request)
            try:
                while (response := await responses.get()) is not None:
                    for watch_id in list(self._watches_by_id):
                        if response.watch_id in (watch_id, BROADCAST_WATCH_ID):
                            await self._handle_watch_response(response, watch_id, call)
                    if not self._watches_by_id and not run_forever:
                        call.ended.cancel()
                        return
            except AuthFailedError:
                raise
            except EtcdError as error:
                if error.code is not Code.UNAVAILABLE or isinstance(error, NoLeaderError):
                    ctl.error_output.write_lines(
                        f"watch was canceled ({error.message})" for _ in self._watches_by_id
                    )
                    self._watches_by_id.clear()
            self._open_watch_call = None
            if self._watches_by_id or run_forever:
                await ctl.pause(RECONNECT_DELAY_SECONDS)

    async def _handle_watch_response(self, response: WatchResponse, watch_id: int, call: IOpenCall) -> None:
        watch = self._watches_by_id[watch_id]
        if response.created and not response.canceled:
            watch.request.start_revision = watch.request.start_revision or response.header.revision + 1
            return
        if response.canceled:
            del self._watches_by_id[watch_id]
            self._ctl.error_output.write_lines([f"watch was canceled ({_cancellation_message(response)})"])
            if response.created:
                response = WatchResponse(canceled=True)  # etcd's Go client synthesizes this response
        elif response.events:
            watch.request.start_revision = response.events[-1].kv.mod_revision + 1
        else:
            watch.request.start_revision = response.header.revision + 1
            self._ctl.output.write_lines([f"progress notify: {response.header.revision}"])
        self._ctl.display.print_response(response, self._event_lines(response))
        if watch.command:
            call.pause()
            for event in response.events:
                await self._run_event_command(watch.command, event)
            call.resume()

    def _event_lines(self, response: WatchResponse) -> Iterator[str]:
        for event in response.events:
            yield Event.EventType.Name(event.type)
            records = [event.prev_kv, event.kv] if event.HasField("prev_kv") else [event.kv]
            yield from self._ctl.display.key_value_lines(records)

    async def _run_event_command(self, command: Sequence[str], event: Event) -> None:
        environ = {
            **self._ctl.environ,
            # etcdctl passes the header's revision, which is that of the response's last event, or later.
            "ETCD_WATCH_REVISION": str(event.kv.mod_revision),
            "ETCD_WATCH_EVENT_TYPE": quoted(Event.EventType.Name(event.type)),
            "ETCD_WATCH_KEY": quoted_bytes(event.kv.key),
            "ETCD_WATCH_VALUE": quoted_bytes(event.kv.value),
        }
        try:
            status = await self._ctl.runtime.run_subprocess(command, environ)
            reason = f"exit status {status}" if status else ""
        except CommandError as error:
            reason = str(error)
        if reason:
            words = " ".join(map(quoted, command))
            self._ctl.error_output.write_lines([f"command [{words}] error ({reason})"])
            raise CommandError("")


def _cancellation_message(response: WatchResponse) -> str:
    if response.compact_revision:
        return CompactedError.message
    if not response.cancel_reason:
        return FutureRevisionError.message
    if response.created:
        return response.cancel_reason
    error = EtcdError.told(Code.FAILED_PRECONDITION, response.cancel_reason)
    known = type(error) is not EtcdError
    return error.message if known else f"rpc error: code = FailedPrecondition desc = {error.message}"


async def _watch_command(ctl: Invocation) -> None:
    end = ctl.environ.get("ETCDCTL_WATCH_RANGE_END", "")
    if end and not ctl.environ.get("ETCDCTL_WATCH_KEY"):
        reason = f"ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={quoted(end)}"
        raise bad_arguments_error(reason)
    stream = _WatchStream(ctl)
    if ctl.flags["interactive"]:
        running = Deferred.fromCoroutine(stream.run(run_forever=True))
        reading = Deferred.fromCoroutine(_run_interactive_commands(ctl, stream))
        running.addErrback(reading.errback)
        await reading
        return
    words, command = split_range_and_command(ctl.argv, ctl.positionals, ctl.environ)
    stream.add_watch(_WatchWithEventCommand(build_watch_request(words, ctl.flags), command))
    await stream.run()
    raise CommandError("watch is canceled by the server", EXIT_INTERRUPTED)


async def _run_interactive_commands(ctl: Invocation, stream: _WatchStream) -> None:
    """Execute interactive ``watch`` and ``progress`` commands from stdin until EOF."""

    def report_invalid_command(reason: str) -> None:
        ctl.error_output.write_lines([f"Invalid command{reason}"])

    while (line := await ctl.runtime.read_stdin_line()).endswith("\n"):
        line = line.removesuffix("\n")
        words = split_quoted_arguments(line)
        if not words:
            report_invalid_command(f": {line} (watch and progress supported)")
        elif words[0] == "progress":
            stream.request_progress()
        elif words[0] != "watch":
            report_invalid_command(f" {line} (only support watch)")
        elif len(words) < 2 and not ctl.environ.get("ETCDCTL_WATCH_KEY"):
            report_invalid_command(f" {line} (command type or key is not provided)")
        else:
            try:
                positional, given = parse_flags(words[1:], _WATCH_FLAGS)
            except CommandLineError as error:
                raise bad_arguments_error(str(error)) from error
            flags = {flag.name: given.get(flag.name, flag.default_value) for flag in _WATCH_FLAGS}
            flags["progress-notify"] = ctl.flags["progress-notify"]
            keys, command = split_range_and_command(words[1:], positional, ctl.environ)
            try:
                stream.add_watch(_WatchWithEventCommand(build_watch_request(keys, flags), command))
            except CommandError as error:
                report_invalid_command(f" {line} ({error})")
    raise CommandError("error reading watch request line: EOF", EXIT_INVALID_INPUT)


COMMANDS = (
    Command(
        "watch",
        "[key] [range-end] [-- program [argument ...]]",
        "Print changes to a key, a prefix or a key range as they happen",
        _watch_command,
        _WATCH_FLAGS,
        "A program given after -- runs once per event, with the environment variables\n"
        "ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.\n"
        "With --interactive, enter commands such as:\n"
        "\n"
        "  watch jobs/ --prefix -- echo seen\n"
        "  progress",
        example="watch jobs/ --prefix",
    ),
)
