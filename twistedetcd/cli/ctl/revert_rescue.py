"""
Keeps the unwritten keys of a ``revert`` or ``undo`` safe when it cannot continue.

Restoring a large deletion can fill the quota.  Space is then made by compacting the history that the plan
came from, so this process may hold the only copy of the remaining values.  A member may do that without
failing any write, and the process can be killed at any moment, so it saves them before the first write.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred

from twistedetcd.cli.ctl.inspection_common import format_key_or_value, pluralize
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.saved_file import sync_parent_directory
from twistedetcd.client.inspection.dump import END_LINE, format_record
from twistedetcd.client.inspection.revert import PlanExecution
from twistedetcd.client.retry import is_transient_error
from twistedetcd.errors import EtcdError, NoSpaceError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.util.fsync import sync_file

RETRY_SECONDS_MAX = 600.0
"""Twice the five minutes of history that a self-managing member keeps before it compacts for space."""
RETRY_INTERVAL_SECONDS = 2.0
_FULL_NOTICE = (
    "The store is full. Retrying for up to ten minutes. Unless the members make space by themselves, "
    "compact, defragment and disarm the alarm meanwhile."
)
_TIMEOUT_NOTICE = (
    "A write timed out: the member may be making space, or the cluster may be unavailable. "
    "Retrying for up to ten minutes."
)


class RescuedExecution:
    """
    Executes a plan, waits for space if necessary, and saves what it could not write.

    Args:
        invocation: The running command.
        execution: The plan's execution.
        dump_header: The first line of the dump.
        finishing_command: Returns the command line that restores the keys from a dump's path.
    """

    def __init__(
        self,
        invocation: Invocation,
        execution: PlanExecution,
        dump_header: str,
        finishing_command: Callable[[Path], str],
    ) -> None:
        self._invocation = invocation
        self._execution = execution
        self._dump_header = dump_header
        self._finishing_command = finishing_command
        self._dump_path: Path | None = None

    async def run(self) -> None:
        """
        Make the writes.

        Raises:
            EtcdError: The cluster failed, or did not make space in time.
            CommandError: The user interrupted the command.
            OSError: The terminal or pipe that receives the progress was closed.
        """
        if self._execution.remaining_plan().transactions > 1:
            self._save_unwritten_keys()
        interrupted = self._invocation.runtime.when_interrupted()
        writing = Deferred.fromCoroutine(self._write_with_retries())
        interrupted.addCallback(lambda _: writing.cancel())
        try:
            await writing
        except (EtcdError, CancelledError, OSError) as error:
            self._save_unwritten_keys()
            self._list_pending_deletions()
            if isinstance(error, CancelledError):
                raise CommandError("interrupted before all keys were reverted") from error
            raise
        if self._dump_path is not None:
            self._save_unwritten_keys()  # only those that the server refused, if any

    async def _write_with_retries(self) -> None:
        now, deadline = self._invocation.runtime.reactor.seconds, None
        while True:
            try:
                return await self._execution.run()
            except EtcdError as error:
                is_full = isinstance(error, NoSpaceError)
                # A member that is making space lets writes wait, so they can time out without any NOSPACE.
                if deadline is None and (is_full or isinstance(error, TimeoutError)):
                    deadline = now() + RETRY_SECONDS_MAX
                    self._save_unwritten_keys()
                    self._invocation.print_notice(_FULL_NOTICE if is_full else _TIMEOUT_NOTICE)
                if deadline is None or now() >= deadline or not (is_full or is_transient_error(error)):
                    raise
            await self._invocation.pause(RETRY_INTERVAL_SECONDS)

    def _save_unwritten_keys(self) -> None:
        """Write the dump, or shorten it, so that it cannot overwrite later changes to restored keys."""
        records = [after for _, _, after in self._execution.remaining_plan().writes if after is not None]
        if not records:
            self._remove_dump()
            return
        count = pluralize(len(records), "unwritten key")
        # In a container, the current directory is often read-only.  None is the temporary directory.
        for directory in [self._dump_path.parent] if self._dump_path else [Path(), None]:
            try:
                path = self._dump_path = self._write_dump(directory, records)
                break
            except OSError as error:
                failure = error
        else:
            if self._dump_path is None:
                effect = "If this command stops, a compaction can destroy them."
            else:
                effect = f"{self._dump_path} has them, but also keys that are already restored."
            self._invocation.print_notice(f"Warning: could not save {count}: {failure}. {effect}")
            return
        self._invocation.print_notice(
            f"Saved {count} in {path}; if that file is left behind, delete it once they are restored. "
            "If resuming reports a compaction, use this command, which shows its plan first and deletes "
            f"nothing:\n  {self._finishing_command(path)}"
        )

    def _remove_dump(self) -> None:
        if self._dump_path is None:
            return
        try:
            self._dump_path.unlink(missing_ok=True)
        except OSError as error:
            self._invocation.print_notice(f"Warning: could not remove the saved keys: {error}")
        else:
            self._invocation.print_notice(f"Removed {self._dump_path}, which is no longer needed.")

    def _write_dump(self, directory: Path | None, records: list[KeyValue]) -> Path:
        # Values can be secrets, and only its owner can read a file from mkstemp.
        descriptor, name = tempfile.mkstemp(".jsonl", "unwritten-keys-", directory)
        path = Path(name).absolute()
        try:
            with open(descriptor, "w", encoding="utf-8") as file:
                file.write(self._dump_header)
                file.writelines(map(format_record, records))
                file.write(END_LINE)
                file.flush()
                sync_file(descriptor)
            path = path.replace(self._dump_path or path)
        except OSError:
            path.unlink()
            raise
        sync_parent_directory(str(path), self._invocation.print_notice, "dump")
        return path

    def _list_pending_deletions(self) -> None:
        keys = [key for key, _, after in self._execution.remaining_plan().writes if after is None]
        if keys:
            self._invocation.print_notice(f"{pluralize(len(keys), 'pending deletion')}, to make with del:")
            self._invocation.error_output.write_lines(
                f"not deleted {format_key_or_value(self._invocation, key)}" for key in keys
            )
