"""Ready handling for test vector nodes, synchronously or on simulated append and apply threads."""

from collections.abc import Callable, Sequence

from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.types import Entry, EntryType, HardState, Message, MessageType, Snapshot
from twistedetcd.testing.vectors.environment import ClusterEnvironment, Node
from twistedetcd.testing.vectors.rendering import format_message, format_ready
from twistedetcd.testing.vectors.syntax import CommandError, Directive


def process_ready(environment: ClusterEnvironment, directive: Directive) -> None:
    """``process-ready ID ...``: handle one Ready on each node."""
    _run_on_listed_nodes(environment, directive, "handling Ready", process_node_ready)


def process_append_thread(environment: ClusterEnvironment, directive: Directive) -> None:
    """``process-append-thread ID ...``: process one queued storage append on each node."""
    _run_on_listed_nodes(environment, directive, "processing append thread", process_next_storage_append)


def process_apply_thread(environment: ClusterEnvironment, directive: Directive) -> None:
    """``process-apply-thread ID ...``: process one queued batch of committed entries on each node."""
    _run_on_listed_nodes(environment, directive, "processing apply thread", process_next_storage_apply)


def _run_on_listed_nodes(
    environment: ClusterEnvironment,
    directive: Directive,
    description: str,
    work: Callable[[ClusterEnvironment, Node], None],
) -> None:
    ids = directive.node_ids()
    for id in ids:
        node = environment.node(id)
        if len(ids) == 1:
            work(environment, node)
            continue
        environment.output.write(f"> {id} {description}\n")
        with environment.output.indent_output():
            work(environment, node)


def process_node_ready(environment: ClusterEnvironment, node: Node) -> None:
    """Print and process one Ready, even an empty one, queueing its messages before advancing."""
    ready = node.raft.ready()
    environment.output.write(format_ready(ready))
    if not node.has_async_storage:
        _save_to_storage(node, ready.hard_state, ready.entries, ready.snapshot)
        _apply_entries(node, ready.committed)
    for message in ready.messages:
        if message.type is MessageType.STORAGE_APPEND:
            node.append_queue.append(message)
        elif message.type is MessageType.STORAGE_APPLY:
            node.apply_queue.append(message)
        else:
            environment.messages.append(message)
    if not node.has_async_storage:
        node.raft.advance()


def process_next_storage_append(environment: ClusterEnvironment, node: Node) -> None:
    """Persist the oldest queued storage append message and send its responses."""
    if not node.append_queue:
        environment.output.write("no append work to perform")
        return

    def save_appended_state(message: Message) -> None:
        state = HardState(message.term, message.vote, message.commit)
        _save_to_storage(node, None if state == HardState() else state, message.entries, message.snapshot)

    _process_storage_message(environment, node.append_queue.popleft(), save_appended_state)


def process_next_storage_apply(environment: ClusterEnvironment, node: Node) -> None:
    """Apply the entries of the oldest queued storage apply message and send its response."""
    if not node.apply_queue:
        environment.output.write("no apply work to perform")
        return
    _process_storage_message(
        environment, node.apply_queue.popleft(), lambda message: _apply_entries(node, message.entries)
    )


def _process_storage_message(
    environment: ClusterEnvironment, message: Message, process: Callable[[Message], None]
) -> None:
    output = environment.output
    output.write(f"Processing:\n{format_message(message._replace(responses=()))}\n")
    process(message)
    output.write("Responses:\n")
    for response in message.responses:
        output.write(f"{format_message(response)}\n")
    environment.messages += message.responses


def _save_to_storage(
    node: Node, state: HardState | None, entries: Sequence[Entry], snapshot: Snapshot | None
) -> None:
    if state is not None:
        node.storage.set_hard_state(state)
    if snapshot is not None and snapshot.index:
        if entries:
            raise CommandError("can't apply snapshot and entries at the same time")
        node.storage.apply_snapshot(snapshot)
    else:
        node.storage.append(entries)


def _apply_entries(node: Node, entries: Sequence[Entry]) -> None:
    """Apply entries by appending their data to the state, and record a snapshot after each."""
    history = node.storage.applied_snapshots
    for entry in entries:
        last = history[-1]
        conf_state, data = last.conf_state, entry.data
        if entry.type != EntryType.NORMAL:
            change = decode_conf_change(entry)
            conf_state, data = node.raft.apply_conf_change(change), change.context
        history.append(Snapshot(entry.index, entry.term, conf_state, last.data + data))
