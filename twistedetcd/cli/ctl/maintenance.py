"""The maintenance commands: ``alarm``, ``downgrade`` and ``snapshot``."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import EXIT_INTERRUPTED, CommandError, bad_arguments_error
from twistedetcd.cli.progress import UNFINISHED_FRACTION_MAX, make_progress_bar
from twistedetcd.cli.saved_file import sync_parent_directory
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.small import replacing_file
from twistedetcd.files.space import free_space_reserve_bytes, require_free_space
from twistedetcd.interfaces import IFile
from twistedetcd.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DowngradeRequest,
    SnapshotRequest,
    SnapshotResponse,
)
from twistedetcd.pb.snapshots import UNCONFIRMED_SNAPSHOT_WARNING, is_unconfirmed

_SNAPSHOT_ALIGNMENT_BYTES, _SHA256_DIGEST_BYTES = 512, 32
"""A snapshot consists of whole pages followed by their SHA-256 digest."""


def _alarm_lines(alarms: Iterable[Any]) -> Iterator[str]:
    for alarm in alarms:
        yield f"memberID:{alarm.memberID} alarm:{AlarmType.Name(alarm.alarm)} "


async def _list_alarms(ctl: Invocation) -> None:
    ctl.require_arguments(0, "alarm list command accepts no arguments")
    response = await ctl.call("Maintenance/Alarm", AlarmRequest())
    ctl.display.print_response(response, _alarm_lines(response.alarms))


async def _disarm_alarms(ctl: Invocation) -> None:
    ctl.require_arguments(0, "alarm disarm command accepts no arguments")
    active = await ctl.call("Maintenance/Alarm", AlarmRequest())
    disarmed = AlarmResponse()
    for alarm in active.alarms:
        request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm)
        response = await ctl.call("Maintenance/Alarm", request)
        disarmed.alarms.extend(response.alarms)
    ctl.display.print_response(disarmed, _alarm_lines(disarmed.alarms))


async def _downgrade(action: str, ctl: Invocation) -> None:
    version = ""
    if action != "cancel":
        if not ctl.positionals:
            raise bad_arguments_error("TARGET_VERSION not provided")
        if len(ctl.positionals) > 1:
            raise bad_arguments_error("too many arguments")
        [version] = ctl.positionals
        if not version:
            raise bad_arguments_error("target version not provided")
    request = DowngradeRequest(action=action.upper(), version=version)
    response = await ctl.call("Maintenance/Downgrade", request)
    ctl.display.print_response(response, f"Downgrade {action} success, cluster version {response.version}")


async def _save_snapshot(ctl: Invocation) -> None:
    [path] = ctl.require_arguments(1, "snapshot save expects one argument <filename>")
    endpoints = await ctl.endpoints()
    if len(endpoints) != 1:
        detail = f"not multiple [{' '.join(endpoints)}]"
        raise CommandError(f"snapshot must be requested to one selected node, {detail}", EXIT_INTERRUPTED)
    temporary = f"{path}.part"
    with ExitStack() as stack:
        try:
            target = stack.enter_context(replacing_file(LOCAL_FILES, path, temporary))
        except OSError as error:
            reason = f"open {temporary}: {(error.strerror or '').lower()}"
            raise CommandError(f"could not open {temporary} ({reason})", EXIT_INTERRUPTED) from error
        report = make_progress_bar()
        version = await _download_snapshot(ctl, target, os.path.dirname(os.path.abspath(path)), report)
    report(1.0)
    sync_parent_directory(path, ctl.print_notice)
    ctl.output.write_lines([f"Snapshot saved at {path}", *([f"Server version {version}"] if version else [])])


def _require_free_space(directory: str, size_bytes: int) -> None:
    reserve_bytes = free_space_reserve_bytes(size_bytes)  # a member may share the disk
    try:
        require_free_space(LOCAL_FILES, directory, size_bytes, "save the snapshot", reserve_bytes)
    except MemberError as error:
        raise CommandError(str(error), EXIT_INTERRUPTED) from error


async def _download_snapshot(
    ctl: Invocation, target: IFile, directory: str, report: Callable[[float], None]
) -> str:
    """Download a snapshot into a file, and return the member's storage version."""
    version = ""
    size = 0

    def write_snapshot_chunk(chunk: SnapshotResponse) -> None:
        nonlocal version, size
        version = version or chunk.version
        if not size:
            _require_free_space(directory, len(chunk.blob) + chunk.remaining_bytes)
        target.write(size, chunk.blob)
        size += len(chunk.blob)
        if is_unconfirmed(chunk):
            ctl.print_notice(f"Warning: {UNCONFIRMED_SNAPSHOT_WARNING}")
        report(min(size / (size + chunk.remaining_bytes or 1), UNFINISHED_FRACTION_MAX))

    # As in etcdctl, the download has no timeout unless --command-timeout is set explicitly.
    seconds = ctl.explicit_flag_values.get("command-timeout")
    await ctl.stream(
        "Maintenance/Snapshot", SnapshotRequest(), write_snapshot_chunk, seconds, EXIT_INTERRUPTED
    )
    if size % _SNAPSHOT_ALIGNMENT_BYTES != _SHA256_DIGEST_BYTES:
        raise CommandError(f"sha256 checksum not found [bytes: {size}]", EXIT_INTERRUPTED)
    return version


COMMANDS = (
    Command("alarm", "<subcommand>", "Show or clear NOSPACE and CORRUPT alarms"),
    Command("alarm disarm", "", "Clear every active alarm", _disarm_alarms, example="alarm disarm"),
    Command("alarm list", "", "Show each active alarm and its member", _list_alarms, example="alarm list"),
    Command("downgrade", "<subcommand>", "Prepare the cluster to run the previous version"),
    Command(
        "downgrade validate",
        "<version>",
        "Test whether the cluster can be downgraded to a version",
        partial(_downgrade, "validate"),
        example="downgrade validate 3.5",
    ),
    Command(
        "downgrade enable",
        "<version>",
        "Lower the cluster version so that members can be rolled back",
        partial(_downgrade, "enable"),
        example="downgrade enable 3.5",
    ),
    Command(
        "downgrade cancel",
        "",
        "Abort a downgrade in progress",
        partial(_downgrade, "cancel"),
        example="downgrade cancel",
    ),
    Command("snapshot", "<subcommand>", "Back up the database"),
    Command(
        "snapshot save",
        "<file>",
        "Download a backup of one member's database",
        _save_snapshot,
        description="Specify exactly one endpoint. If ETCDCTL_ENDPOINTS is set, change it instead of giving "
        "--endpoints.\nThe file appears only when the download is complete.",
        example="snapshot save backup.db --endpoints=10.0.0.1:2379",
    ),
)
