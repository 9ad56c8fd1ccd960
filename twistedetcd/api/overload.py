"""What a member's client port does so that an overload costs no election, and ends with its cause."""

from __future__ import annotations

from twistedetcd.protocols.input_policy import InputPolicy
from twistedetcd.server.member import EtcdServer


def member_input_policy(member: EtcdServer) -> InputPolicy:
    """Return the policy of a member's client port."""
    return InputPolicy(
        share=member.input_share,
    )
