"""Test vector commands that deliver messages and run the cluster until it is idle."""

from collections import deque
from collections.abc import Callable

from twistedetcd.raft.describe import message_type_name
from twistedetcd.raft.errors import RaftError
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.vectors.driving import (
    process_next_storage_append,
    process_next_storage_apply,
    process_node_ready,
)
from twistedetcd.testing.vectors.environment import ClusterEnvironment, Node
from twistedetcd.testing.vectors.rendering import format_message
from twistedetcd.testing.vectors.syntax import Directive, VectorError, parse_number_argument

_MESSAGE_TYPE_BY_NAME = {message_type_name(kind): kind for kind in MessageType}
_STABILIZE_ROUNDS_MAX = 10_000


def deliver_msgs(environment: ClusterEnvironment, directive: Directive) -> None:
    """``deliver-msgs [ID ...] [drop=(ID, ...)] [type=MsgX]``: deliver or drop in-flight messages."""
    recipients: list[tuple[int, bool]] = []
    kind = None
    for argument in directive.arguments:
        if not argument.values:
            recipients.append((parse_number_argument(argument.key), False))
        elif argument.key == "drop":
            recipients += [(parse_number_argument(value), True) for value in argument.values]
        elif argument.key == "type":
            kind = _MESSAGE_TYPE_BY_NAME.get(argument.values[-1])
            if kind is None:
                raise VectorError(f"unknown message type {argument.values[-1]}")
        else:
            raise VectorError(f"deliver-msgs has no option {argument.key}")
    ids = [id for id, _ in recipients]
    if len(set(ids)) != len(ids):
        raise VectorError("a node is named twice in deliver-msgs; list each node once")
    handled = sum([_deliver_or_drop_messages(environment, id, kind, drop=drop) for id, drop in recipients])
    if not handled:
        environment.output.write("no messages\n")


def _deliver_or_drop_messages(
    environment: ClusterEnvironment, to: int, kind: MessageType | None = None, *, drop: bool = False
) -> int:
    """Deliver or drop the in-flight messages to a node, and return their count."""
    messages = environment.take_messages_to_node(to, kind, local=not drop)
    for message in messages:
        environment.output.write(("dropped: " if drop else "") + format_message(message) + "\n")
        if drop:
            continue
        try:
            environment.node(to).raft.step(message)
        except RaftError as error:
            environment.output.write(f"{error}\n")
    return len(messages)


def send_snapshot(environment: ClusterEnvironment, directive: Directive) -> None:
    """``send-snapshot FROM TO``: queue a snapshot message, regardless of the recipient's progress."""
    ids = directive.node_ids()
    if len(ids) != 2:
        raise VectorError("send-snapshot needs two nodes: the sender and the receiver")
    node = environment.node(ids[0])
    snapshot = node.storage.snapshot()
    message = Message(MessageType.SNAP, to=ids[1], sender=ids[0], term=node.raft.term, snapshot=snapshot)
    environment.messages.append(message)
    environment.output.write(format_message(message))


def stabilize(environment: ClusterEnvironment, directive: Directive) -> None:
    """``stabilize [ID ...] [log-level=LEVEL]``: process work and messages until the nodes are idle."""
    with environment.output.preserve_log_level():
        for key, value in directive.options():
            if key != "log-level":
                raise VectorError(f"stabilize has no option {key}")
            environment.output.set_log_level(value)
        nodes = [environment.node(id) for id in directive.node_ids()] or environment.nodes
        for _ in range(_STABILIZE_ROUNDS_MAX):
            if not _run_stabilize_round(environment, nodes):
                return
    raise VectorError(f"the nodes are not stable after {_STABILIZE_ROUNDS_MAX} rounds")


def _run_stabilize_round(environment: ClusterEnvironment, nodes: list[Node]) -> bool:
    """Process each node's Ready, messages and storage queues once; return whether there was any work."""
    output, active = environment.output, False
    for node in nodes:
        if node.raft.has_ready():
            active = True
            output.write(f"> {node.id} handling Ready\n")
            with output.indent_output():
                process_node_ready(environment, node)
    for node in nodes:
        if any(message.to == node.id for message in environment.messages):
            active = True
            output.write(f"> {node.id} receiving messages\n")
            with output.indent_output():
                _deliver_or_drop_messages(environment, node.id)
    for node in nodes:
        active |= _drain_storage_thread_queue(
            environment, node, node.append_queue, "append", process_next_storage_append
        )
    for node in nodes:
        active |= _drain_storage_thread_queue(
            environment, node, node.apply_queue, "apply", process_next_storage_apply
        )
    return active


def _drain_storage_thread_queue(
    environment: ClusterEnvironment,
    node: Node,
    queue: deque[Message],
    thread: str,
    work: Callable[[ClusterEnvironment, Node], None],
) -> bool:
    if not queue:
        return False
    environment.output.write(f"> {node.id} processing {thread} thread\n")
    while queue:
        with environment.output.indent_output():
            work(environment, node)
    return True
