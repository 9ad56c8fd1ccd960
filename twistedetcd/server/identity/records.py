"""The unreplicated records by which a member judges its peers."""

from typing import NamedTuple

from twistedetcd.server.identity.directories import PeerDirectories
from twistedetcd.server.identity.notes import NoteKeeper
from twistedetcd.server.identity.origins import PeerOrigins


class PeerRecords(NamedTuple):
    """The keepers of ``member/identity``, ``member/history`` and ``member/membership-notes``."""

    directories: PeerDirectories
    origins: PeerOrigins
    notes: NoteKeeper
