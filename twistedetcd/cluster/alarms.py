"""The cluster's active alarms, stored in the backend (etcd's v3alarm package)."""

from collections.abc import Callable

from google.protobuf.message import DecodeError

from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IWriteBuffer
from twistedetcd.pb.rpc_pb2 import CORRUPT, NONE, NOSPACE, AlarmMember, AlarmType
from twistedetcd.schema import ALARM

__all__ = [
    "CORRUPT",
    "FREE_SPACE_ADVICE",
    "NONE",
    "NOSPACE",
    "SAVE_BOTH_SIDES_ADVICE",
    "Alarms",
    "alarm_name",
]

SAVE_BOTH_SIDES_ADVICE = (
    "Save the data of both sides before you replace a member, because the majority need not be right, "
    'and follow "The members disagree" in docs/emergencies.md'
)
"""The next step in a member's messages about hashes that differ."""
FREE_SPACE_ADVICE = (
    "delete unneeded keys (the last one in a separate command, because a compaction keeps the latest "
    "deletion), compact, and defragment each member"
)
"""The steps that free a full store.  A deleted key with a small value takes almost its whole size."""


class Alarms:
    """
    The active alarms.  Changed by committed entries only.

    Args:
        write_buffer: The backend write buffer in which alarms are stored.

    Attributes:
        on_changed: Callbacks invoked after each change and after `restore`.
    """

    def __init__(self, write_buffer: IWriteBuffer) -> None:
        self._write_buffer = write_buffer
        self._active_alarms: dict[tuple[int, int], AlarmMember] = {}
        self.on_changed: list[Callable[[], None]] = []

    def restore(self) -> None:
        """
        Reload the active alarms from the backend.

        Raises:
            BackendError: A stored alarm is corrupt.
        """
        self._active_alarms = {}
        for key, _ in self._write_buffer.range(ALARM, b"", None):
            try:
                alarm = AlarmMember.FromString(key)
            except DecodeError as error:
                raise BackendError(f"the store is damaged at alarm {key.hex()}: {error}") from error
            self._active_alarms[alarm.alarm, alarm.memberID] = alarm
        self._notify_observers()

    def _notify_observers(self) -> None:
        for callback in self.on_changed:
            callback()

    def active(self, kind: int = NONE) -> list[AlarmMember]:
        """Return the active alarms of a type (all by default), sorted by type and member ID."""
        return [
            alarm
            for (alarm_kind, _), alarm in sorted(self._active_alarms.items())
            if kind in (NONE, alarm_kind)
        ]

    def is_active(self, kind: int, member: int | None = None) -> bool:
        """Return whether an alarm of this type is active for ``member``, or by default for any member."""
        if member is not None:
            return (kind, member) in self._active_alarms
        return any(alarm_kind == kind for alarm_kind, _ in self._active_alarms)

    def activate(self, kind: int, member: int) -> AlarmMember | None:
        """Activate an alarm (idempotent) and return it; return ``None`` for the type ``NONE``."""
        if kind == NONE:
            return None
        alarm = self._active_alarms.get((kind, member))
        if alarm is None:
            alarm = AlarmMember(memberID=member, alarm=kind)  # type: ignore[arg-type]  # any number
            self._active_alarms[kind, member] = alarm
            self._write_buffer.put(ALARM, alarm.SerializeToString(), b"")
            self._notify_observers()
        return alarm

    def deactivate(self, kind: int, member: int) -> AlarmMember | None:
        """Disarm an alarm and return it, or ``None`` if it was not active."""
        alarm = self._active_alarms.pop((kind, member), None)
        if alarm is not None:
            self._write_buffer.delete(ALARM, alarm.SerializeToString())
            self._notify_observers()
        return alarm


def alarm_name(kind: int) -> str:
    """Return etcd's name for an alarm type, or its number if the type is unknown."""
    descriptor = AlarmType.DESCRIPTOR.values_by_number.get(kind)
    return str(kind) if descriptor is None else str(descriptor.name)
