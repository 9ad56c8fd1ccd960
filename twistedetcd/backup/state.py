"""The file in the data directory that ties a member's log to its timeline."""

import json
import re
from typing import NamedTuple

from twistedetcd.backup.names import KEY_ID_PATTERN, SegmentFile, parse_segment_names

_match_format_1 = re.compile(rb"([0-9a-f]{16}) ([0-9]+) ([0-9]+)\n").fullmatch
_match_timeline_id = re.compile(f"[0-9a-f]{{16}}(-{KEY_ID_PATTERN})?").fullmatch
"""Earlier releases reject an ID that names a key, so a downgraded member leaves that timeline alone."""


class TimelineState(NamedTuple):
    """
    What a member has written to its timeline.

    Attributes:
        timeline_id: The name of the timeline's directory.
        archived_index: The last index in a segment.
        reserved_index: The highest index in any file whose upload has begun.
        last_segment: The end of the chain; ``None`` before the first segment of format 2.
        unconfirmed_segments: Successors of ``last_segment`` whose uploads have begun, and may yet complete.
        history_id: The history that the timeline belongs to; empty if that is unknown.
    """

    timeline_id: str
    archived_index: int = 0
    reserved_index: int = 0
    last_segment: SegmentFile | None = None
    unconfirmed_segments: tuple[SegmentFile, ...] = ()
    history_id: str = ""

    def encode(self) -> bytes:
        """Return the file's content."""
        fields = {
            "timeline": self.timeline_id,
            "archived": self.archived_index,
            "reserved": self.reserved_index,
            "last": self.last_segment.name if self.last_segment else "",
            "unconfirmed": [file.name for file in self.unconfirmed_segments],
            "history": self.history_id,
        }
        return json.dumps(fields).encode() + b"\n"

    @classmethod
    def decode(cls, content: bytes) -> TimelineState | None:
        """Parse the file of this release or of 0.2.0; return ``None`` if it is empty or unusable."""
        if match := _match_format_1(content):
            return cls(match[1].decode(), int(match[2]), int(match[3]))
        try:
            fields = json.loads(content)
            state = cls(
                timeline_id=fields["timeline"],
                archived_index=int(fields["archived"]),
                reserved_index=int(fields["reserved"]),
                last_segment=next(iter(parse_segment_names([fields["last"]])), None),
                unconfirmed_segments=tuple(parse_segment_names(fields["unconfirmed"])),
                history_id=fields.get("history", ""),
            )
            return state if _match_timeline_id(state.timeline_id) else None
        except ValueError, KeyError, TypeError:
            return None
