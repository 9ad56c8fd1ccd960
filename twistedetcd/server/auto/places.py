"""
Hands a place that ``member add`` has made to an empty member, also if the cluster has no quorum without it.

That a member has not published its name does not prove that it has never voted.  But a vote or an
acknowledgment counts only where it arrives, so the place is unused if every other member says that none has.
Each of them also binds the place to the new directory, so that no second directory gets it.
"""

from twistedetcd.server.auto.leader import LeaderContext
from twistedetcd.server.auto.messages import ChangeResponse, Outcome, PlaceRequest
from twistedetcd.server.auto.recognition import member_at
from twistedetcd.server.identity.directories import IDENTITY_PATTERN


async def reserve_place(request: PlaceRequest, context: LeaderContext) -> ChangeResponse:
    """Bind an unused place to the sender's directory on this member, or return why that is not possible."""
    directories = context.records.directories
    notes = context.records.notes
    place = member_at(context.cluster.members, request.peer_urls)
    if place is None or place.id != request.member_id or not IDENTITY_PATTERN.fullmatch(request.identity):
        return ChangeResponse(reason="it does not list that member at this peer URL")
    known = directories.identities_for(place.id).recipient
    if place.is_started or place.id not in notes.notes.unused_ids or known not in ("", request.identity):
        return ChangeResponse(reason="another data directory may have voted under that ID")
    try:
        await directories.remember(place.id, request.identity)
    except OSError as error:
        return ChangeResponse(reason=f"it cannot write to its data directory: {error}")
    return ChangeResponse(Outcome.ADDED, members=tuple(context.cluster.members))
