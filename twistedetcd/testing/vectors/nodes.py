"""The ``add-nodes`` command, which creates nodes that are empty or bootstrapped from a snapshot."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import NO_LIMIT, ConfState, Snapshot
from twistedetcd.testing.vectors.environment import ClusterEnvironment, Node, SnapshotHistoryStorage
from twistedetcd.testing.vectors.syntax import (
    CommandError,
    Directive,
    VectorError,
    parse_boolean_argument,
    parse_number_argument,
)

_DEFAULT_RAFT_CONFIG: dict[str, Any] = {
    "election_ticks": 3,
    "heartbeat_ticks": 1,
    "max_bytes_per_message": NO_LIMIT,
    "max_inflight_messages": 2**31 - 1,
    "check_quorum": False,
    "pre_vote": False,
}
_RAFT_CONFIG_OPTIONS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "async-storage-writes": ("async_storage_writes", parse_boolean_argument),
    "checkquorum": ("check_quorum", parse_boolean_argument),
    "disable-conf-change-validation": ("disable_conf_change_validation", parse_boolean_argument),
    "disable-proposal-forwarding": ("disable_proposal_forwarding", parse_boolean_argument),
    "index": ("applied", parse_number_argument),
    "inflight": ("max_inflight_messages", parse_number_argument),
    "inflight-bytes": ("max_inflight_bytes", parse_number_argument),
    "max-committed-size-per-ready": ("max_committed_bytes_per_ready", parse_number_argument),
    "max-size-per-msg": ("max_bytes_per_message", parse_number_argument),
    "max-uncommitted-size": ("max_uncommitted_bytes", parse_number_argument),
    "prevote": ("pre_vote", parse_boolean_argument),
    "step-down-on-removal": ("step_down_on_removal", parse_boolean_argument),
}
"""The `Config` field and value parser for each ``add-nodes`` option."""
_IS_LEASE_BASED_BY_READ_OPTION = {"safe": False, "lease-based": True}


@dataclass(slots=True)
class _NewNodeSettings:
    """The settings shared by all nodes of one ``add-nodes`` command."""

    config: dict[str, Any] = field(default_factory=lambda: dict(_DEFAULT_RAFT_CONFIG))
    voters: list[int] = field(default_factory=list)
    learners: list[int] = field(default_factory=list)
    index: int = 0
    snapshot_data: bytes = b""

    def set_option(self, key: str, value: str) -> None:
        if key in _RAFT_CONFIG_OPTIONS:
            name, read = _RAFT_CONFIG_OPTIONS[key]
            self.config[name] = read(value)
            if key == "index":
                self.index = parse_number_argument(value)
        elif key == "voters":
            self.voters.append(parse_number_argument(value))
        elif key == "learners":
            self.learners.append(parse_number_argument(value))
        elif key == "content":
            self.snapshot_data = value.encode()
        elif key == "read-only":
            if value not in _IS_LEASE_BASED_BY_READ_OPTION:
                raise CommandError(f'invalid read-only option "{value}"')
            self.config["lease_based_reads"] = _IS_LEASE_BASED_BY_READ_OPTION[value]
        else:
            raise VectorError(f"add-nodes has no option {key}")

    def snapshot(self) -> Snapshot:
        """Return the nodes' initial snapshot, which may be empty."""
        conf_state = ConfState(tuple(self.voters), tuple(self.learners))
        snapshot = Snapshot(self.index, 0, conf_state, self.snapshot_data)
        if snapshot == Snapshot():
            return snapshot
        if self.index <= 1:
            raise CommandError("index must be specified as > 1 due to bootstrap")
        return snapshot._replace(term=1)


def add_nodes(environment: ClusterEnvironment, directive: Directive) -> None:
    """``add-nodes N [OPTION=VALUE ...]``: add N nodes with the given settings."""
    template = _NewNodeSettings()
    for key, value in directive.options():
        template.set_option(key, value)
    snapshot = template.snapshot()
    for _ in range(directive.first_node_id()):
        environment.nodes.append(_new_node(environment, snapshot, template.config))


def _new_node(environment: ClusterEnvironment, snapshot: Snapshot, options: dict[str, Any]) -> Node:
    storage = SnapshotHistoryStorage(snapshot)
    if snapshot.index:
        storage.apply_snapshot(snapshot)
    try:
        config = Config(
            id=len(environment.nodes) + 1,
            storage=storage,
            randrange=lambda ticks: 0,
            trace=environment.output.trace,
            **options,
        )
    except ValueError as error:
        raise VectorError(str(error)) from None
    return Node(RawNode(config), storage, config.async_storage_writes)
