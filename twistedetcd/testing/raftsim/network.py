"""A network that drops, duplicates, delays and reorders Raft messages, with one-way link failures."""

from collections.abc import Callable
from random import Random

from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.raftsim.profile import SimulationProfile

IN_FLIGHT_MESSAGES_MAX = 600
"""Maximum messages in flight; beyond this, the oldest is dropped."""

DELAYED_MESSAGES_MAX = 60
"""Maximum messages held back for very late delivery."""

_DELIVERY_REPORT_TYPES = frozenset({MessageType.UNREACHABLE, MessageType.SNAP_STATUS})


class Network:
    """
    The queue of in-flight Raft messages, oldest first.

    Delivery reports (UNREACHABLE and SNAP_STATUS, sent in the recipient's name) share the queue.  They are
    exempt from injected faults, because Raft needs a report for every snapshot that it sends.
    """

    def __init__(self, random: Random, profile: SimulationProfile) -> None:
        self._random, self._simulation_profile = random, profile
        self._in_flight_messages: list[Message] = []
        self._delayed_messages: list[Message] = []
        self._broken_links: dict[tuple[int, int], bool] = {}

    def __len__(self) -> int:
        return len(self._in_flight_messages)

    def send(self, message: Message) -> None:
        """Queue a message, dropping the oldest if the queue is full."""
        self._in_flight_messages.append(message)
        if len(self._in_flight_messages) > IN_FLIGHT_MESSAGES_MAX:
            self.drop_message(self._in_flight_messages.pop(0))

    def take_next_message(self, *, fault_free: bool = False) -> Message | None:
        """
        Remove and return the next message to deliver.

        Args:
            fault_free: Deliver in order and without random faults; broken links still drop messages.

        Returns:
            The message, or ``None`` if it was dropped or the queue is empty.
        """
        random, profile = self._random, self._simulation_profile
        if self._delayed_messages and not fault_free and random.random() < 0.06:
            return self._delayed_messages.pop(random.randrange(len(self._delayed_messages)))
        if not self._in_flight_messages:
            return None
        reordered = not fault_free and random.random() < profile.reorder_probability
        message = self._in_flight_messages.pop(
            random.randrange(len(self._in_flight_messages)) if reordered else 0
        )
        if message.type in _DELIVERY_REPORT_TYPES:
            return message
        if (message.sender, message.to) in self._broken_links:
            # A broken link drops most messages, but delivers some much later.
            if random.random() < 0.2:
                self._queue_delayed_copy(message)
            self.drop_message(message)
            return None
        if not fault_free:
            if random.random() < profile.drop_probability:
                self.drop_message(message)
                return None
            if random.random() < profile.duplicate_probability:
                self._queue_delayed_copy(message)
        if message.type is MessageType.SNAP:
            self._report_snapshot_status(message, reject=False)
        return message

    def take_matching_message(self, wanted: Callable[[Message], bool]) -> Message | None:
        """Remove and return the oldest message that matches ``wanted``, ignoring broken links."""
        for position, message in enumerate(self._in_flight_messages):
            if wanted(message) and message.type not in _DELIVERY_REPORT_TYPES:
                del self._in_flight_messages[position]
                if message.type is MessageType.SNAP:
                    self._report_snapshot_status(message, reject=False)
                return message
        return None

    def queue_delayed_duplicates(self, wanted: Callable[[Message], bool]) -> None:
        """Duplicate the in-flight messages that match ``wanted``, for delivery much later."""
        for message in filter(wanted, self._in_flight_messages):
            self._queue_delayed_copy(message)

    def _queue_delayed_copy(self, message: Message) -> None:
        # Never duplicate a ReadIndex: Raft would confirm the copy with late responses to the original.
        if message.type is MessageType.READ_INDEX:
            return
        self._delayed_messages.append(message)
        if len(self._delayed_messages) > DELAYED_MESSAGES_MAX:
            self._delayed_messages.pop(0)

    def drop_message(self, message: Message) -> None:
        """Drop a message, and report that to its sender: always for a snapshot, otherwise at random."""
        if message.type is MessageType.SNAP:
            self._report_snapshot_status(message, reject=True)
        elif message.type not in _DELIVERY_REPORT_TYPES and self._random.random() < 0.2:
            self.send(Message(MessageType.UNREACHABLE, to=message.sender, sender=message.to))

    def _report_snapshot_status(self, message: Message, *, reject: bool) -> None:
        self.send(Message(MessageType.SNAP_STATUS, to=message.sender, sender=message.to, reject=reject))

    def break_link(self, sender: int, to: int) -> None:
        """Break the link from ``sender`` to ``to``, in that direction only."""
        self._broken_links[sender, to] = True

    def heal(self) -> None:
        """Restore all broken links."""
        self._broken_links.clear()

    def discard_delayed_messages(self) -> None:
        """Discard the messages held back for late delivery."""
        self._delayed_messages.clear()
