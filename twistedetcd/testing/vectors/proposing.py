"""Test vector commands that propose entries and membership changes (written as ``v1 l2 r3 u4``)."""

from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
)
from twistedetcd.testing.vectors.environment import ClusterEnvironment
from twistedetcd.testing.vectors.syntax import CommandError, Directive, VectorError, parse_bool, parse_uint

_CHANGE_TYPE_BY_LETTER = {
    "v": ConfChangeType.ADD_NODE,
    "l": ConfChangeType.ADD_LEARNER_NODE,
    "r": ConfChangeType.REMOVE_NODE,
    "u": ConfChangeType.UPDATE_NODE,
}
_JOINT_TRANSITION_BY_NAME = {
    "auto": ConfChangeTransition.AUTO,
    "implicit": ConfChangeTransition.JOINT_IMPLICIT,
    "explicit": ConfChangeTransition.JOINT_EXPLICIT,
}


def parse_conf_changes(text: str) -> tuple[ConfChangeSingle, ...]:
    """
    Parse tokens such as ``v1 l2 r3 u4`` (add voter, add learner, remove, update) into changes.

    Raises:
        CommandError: A token is malformed.
    """
    changes = []
    for token in text.strip().split(" ") if text.strip() else ():
        if len(token) < 2:
            raise CommandError(f"unknown token {token}")
        if token[0] not in _CHANGE_TYPE_BY_LETTER:
            raise CommandError(f"unknown input: {token}")
        changes.append(ConfChangeSingle(_CHANGE_TYPE_BY_LETTER[token[0]], parse_uint(token[1:])))
    return tuple(changes)


def propose(environment: ClusterEnvironment, directive: Directive) -> None:
    """``propose ID WORD``: propose an entry with WORD as its data."""
    if len(directive.arguments) != 2 or directive.arguments[1].values:
        raise VectorError("propose needs a node and one word of entry data")
    environment.node(directive.first_node_id()).raft.propose([directive.arguments[1].key.encode()])


def propose_conf_change(environment: ClusterEnvironment, directive: Directive) -> None:
    """``propose-conf-change ID [v1=BOOL] [transition=auto|implicit|explicit]``: propose the input changes."""
    node = environment.node(directive.first_node_id())
    use_v1, transition = False, ConfChangeTransition.AUTO
    for key, value in directive.options():
        if key == "v1":
            use_v1 = parse_bool(value)
        elif key != "transition":
            raise CommandError(f"unknown command {key}")
        elif value in _JOINT_TRANSITION_BY_NAME:
            transition = _JOINT_TRANSITION_BY_NAME[value]
        else:
            raise CommandError(f"unknown transition {value}")
    changes = parse_conf_changes(directive.input)
    change: ConfChange | ConfChangeV2 = ConfChangeV2(transition, changes)
    if use_v1:
        if len(changes) != 1 or transition is not ConfChangeTransition.AUTO:
            raise CommandError("v1 conf change can only have one operation and no transition")
        change = ConfChange(type=changes[0].type, node_id=changes[0].node_id)
    node.raft.propose_conf_change(change)
