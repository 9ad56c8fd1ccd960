"""Keeps harmful entries from the Go etcd members of a mixed cluster; ``etcd_members`` states the rules."""

from google.protobuf.message import DecodeError

from twistedetcd.apply.etcd_hazards import EtcdHazard, etcd_hazard_of_entry
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.apply_loop import ApplyLoop
from twistedetcd.server.compatibility.capabilities import Capabilities
from twistedetcd.server.compatibility.etcd_members import GoEtcdGuard
from twistedetcd.server.consensus.log_trimmer import LogTrimmer


class GoEtcdReplicationGuard:
    """Decides which raft messages may be sent, and drops the entries that etcd must get in a snapshot."""

    def __init__(
        self, members: GoEtcdGuard, capabilities: Capabilities, apply_loop: ApplyLoop, log_trimmer: LogTrimmer
    ) -> None:
        self._members = members
        self._capabilities = capabilities
        self._apply_loop = apply_loop
        self._log_trimmer = log_trimmer
        self._last_withheld_index_by_member: dict[int, int] = {}
        """For each member found to be etcd since this start: the last entry that it must not be sent."""
        capabilities.on_capabilities_received.append(self._on_capabilities_reply)

    def may_send(self, message: Message) -> bool:
        """Return whether a message may be sent."""
        if message.type is MessageType.SNAP or (
            message.entries and message.type is MessageType.APP and message.index < self._apply_loop.index
        ):
            # The recipient is catching up, so it may have been swapped for etcd while it was away.
            self._capabilities.refresh(message.to)  # the transport answers for etcd synchronously
            if message.entries and message.index < self._last_withheld_index_by_member.get(message.to, 0):
                return False
        return message.to not in self._members.etcd_peer_ids or self._may_send_to_etcd(message)

    def _may_send_to_etcd(self, message: Message) -> bool:
        if message.to in self._members.blocked_peer_ids:
            return False
        harmful = (
            next(filter(_is_unsafe_for_go_etcd, message.entries), None)
            if message.type is MessageType.APP
            else None
        )
        if harmful is None:
            return True
        if harmful.index <= self._apply_loop.index:
            self._log_trimmer.drop(self._apply_loop.index)
        else:
            self._members.warn_once(
                f"not sending entry {harmful.index} to member {message.to:x}, because it could harm Go etcd; "
                "the member gets a snapshot once the others have committed the entry. Without a quorum, "
                "start the stopped members, or run twistedetcd in place of this one"
            )
        return False

    def _on_capabilities_reply(self, member: int) -> None:
        if not self._capabilities.is_etcd(member):
            self._last_withheld_index_by_member.pop(member, None)
        elif member not in self._last_withheld_index_by_member:
            self._last_withheld_index_by_member[member] = self._log_trimmer.drop(self._apply_loop.index)


def _is_unsafe_for_go_etcd(entry: Entry) -> bool:
    """Return whether etcd must get an entry's effect in a snapshot, which would not save a lost key."""
    if entry.type or not entry.data:
        return False
    try:
        return etcd_hazard_of_entry(entry.data) not in (None, EtcdHazard.LOST_KEY)
    except DecodeError, ValueError:
        return False  # only etcd logs what this server cannot decode
