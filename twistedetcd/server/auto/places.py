"""
Lets an empty member take a *place*: the ID of a voter that ``member add`` created, and that has never run.

This needs no quorum, because the cluster may have none until that voter starts.  It is safe only if no other
data directory has voted under the ID, and an unpublished name does not prove that.  But a vote or an
acknowledgment counts only at the member that receives it.  So the place is unused if every other member
confirms that it has received no Raft message from that ID.  Each of those members also binds the ID to the
new data directory, so that no second directory can take it.
"""

from twistedetcd.server.auto.leader import LeaderContext
from twistedetcd.server.auto.messages import ChangeResponse, Outcome, PlaceRequest
from twistedetcd.server.auto.recognition import member_at
from twistedetcd.server.identity.directories import IDENTITY_PATTERN


async def reserve_place(request: PlaceRequest, context: LeaderContext) -> ChangeResponse:
    """Record on this member that an unused member ID belongs to the sender's directory, or say why not."""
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
