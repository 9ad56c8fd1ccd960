"""etcd's feature gates, and their effect in twistedetcd."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from twistedetcd.config.kinds import LIST_ANNOTATION, FlagValue, ValueType, parse_lenient_bool


class FeatureGate(NamedTuple):
    """
    A feature that ``--feature-gates`` can enable or disable.

    Attributes:
        help: What the gate does, or why it has no effect.
        has_effect: Whether the gate has an effect in twistedetcd.
        enabled_by_default: Whether the gate is enabled by default.
        stage: The feature's maturity in etcd: ``ALPHA`` or ``BETA``.
    """

    help: str
    has_effect: bool = True
    enabled_by_default: bool = False
    stage: str = "ALPHA"


FEATURE_GATES: Mapping[str, FeatureGate] = MappingProxyType(
    {
        "AllAlpha": FeatureGate("Set every ALPHA gate that is not listed explicitly"),
        "AllBeta": FeatureGate("Set every BETA gate that is not listed explicitly", stage="BETA"),
        "CompactHashCheck": FeatureGate(
            "Detect corruption by comparing members' hashes from the last compaction"
        ),
        "FastLeaseKeepAlive": FeatureGate(
            "lease renewals never wait for entries to be applied", False, True, "BETA"
        ),
        "InitialCorruptCheck": FeatureGate(
            "Compare this member's data hash with its peers' before serving clients"
        ),
        "LeaseCheckpoint": FeatureGate("Preserve the remaining TTL of long leases across leader changes"),
        "LeaseCheckpointPersist": FeatureGate(
            "Keep lease checkpoints across restarts; requires LeaseCheckpoint, which already does this"
        ),
        "PriorityRequest": FeatureGate("overload never refuses or delays a lease revocation", False),
        "SetMemberLocalAddr": FeatureGate(
            "Connect to peers from the address in --initial-advertise-peer-urls"
        ),
        "StopGRPCServiceOnDefrag": FeatureGate(
            "a member keeps serving requests during defragmentation", False
        ),
        "TxnModeWriteWithSharedBuffer": FeatureGate(
            "transactions never copy a read buffer", False, True, "BETA"
        ),
    }
)
"""The feature gates of etcd 3.6 and 3.7, by name."""

_MATURITY_BY_GROUP_GATE = {"AllAlpha": "ALPHA", "AllBeta": "BETA"}
"""The gates that set the default for all gates of a maturity stage."""


def _parse_feature_gates(text: str) -> FlagValue:
    """Parse ``--feature-gates``, and return the gates that differ from their defaults."""
    given: dict[str, bool] = {}
    for item in filter(None, text.split(",")):
        name, _, setting = (part.strip() for part in item.partition("="))
        if name not in FEATURE_GATES:
            raise ValueError(f"unrecognized feature gate: {name}")
        given[name] = parse_lenient_bool(setting)
    for stage_gate, stage in _MATURITY_BY_GROUP_GATE.items():
        if stage_gate in given:
            others = {name for name, gate in FEATURE_GATES.items() if gate.stage == stage} - {
                *_MATURITY_BY_GROUP_GATE
            }
            given = dict.fromkeys(others, given[stage_gate]) | given
    return tuple(
        f"{name}={str(is_enabled).lower()}"
        for name, is_enabled in sorted(given.items())
        if is_enabled is not FEATURE_GATES[name].enabled_by_default
    )


FEATURE_GATES_TYPE = ValueType("NAME=BOOL,...", _parse_feature_gates, annotation=LIST_ANNOTATION)
