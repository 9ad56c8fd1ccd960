"""Ready handling for test vector nodes, synchronously or on simulated append and apply threads."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twistedetcd.raft.changebytes import decode_change
from twistedetcd.raft.types import Entry, EntryType, HardState, Message, MessageType, Snapshot
from twistedetcd.testing.vectors.environment import Environment, Node
from twistedetcd.testing.vectors.rendering import format_message, format_ready
from twistedetcd.testing.vectors.syntax import CommandError, Directive


def process_ready(environment: Environment, directive: Directive) -> None:
    """``process-ready ID ...``: handle one Ready on each node."""
    _for_each_node(environment, directive, "handling Ready", handle_ready)


def process_append_thread(environment: Environment, directive: Directive) -> None:
    """``process-append-thread ID ...``: process one queued storage append on each node."""
    _for_each_node(environment, directive, "processing append thread", process_next_append)


def process_apply_thread(environment: Environment, directive: Directive) -> None:
    """``process-apply-thread ID ...``: process one queued batch of committed entries on each node."""
    _for_each_node(environment, directive, "processing apply thread", process_next_apply)


def _for_each_node(
    environment: Environment,
    directive: Directive,
    description: str,
    work: Callable[[Environment, Node], None],
) -> None:
    ids = directive.node_ids()
    for id in ids:
        node = environment.node(id)
        if len(ids) == 1:
            work(environment, node)
            continue
        environment.output.write(f"> {id} {description}\n")
        with environment.output.indented():
            work(environment, node)


def handle_ready(environment: Environment, node: Node) -> None:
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


def process_next_append(environment: Environment, node: Node) -> None:
    """Persist the oldest queued storage append message and send its responses."""
    if not node.append_queue:
        environment.output.write("no append work to perform")
        return

    def save(message: Message) -> None:
        state = HardState(message.term, message.vote, message.commit)
        _save_to_storage(node, None if state == HardState() else state, message.entries, message.snapshot)

    _process_storage_message(environment, node.append_queue.popleft(), save)


def process_next_apply(environment: Environment, node: Node) -> None:
    """Apply the entries of the oldest queued storage apply message and send its response."""
    if not node.apply_queue:
        environment.output.write("no apply work to perform")
        return
    _process_storage_message(
        environment, node.apply_queue.popleft(), lambda message: _apply_entries(node, message.entries)
    )


def _process_storage_message(
    environment: Environment, message: Message, process: Callable[[Message], None]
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
    history = node.storage.history
    for entry in entries:
        last = history[-1]
        conf_state, data = last.conf_state, entry.data
        if entry.type != EntryType.NORMAL:
            change = decode_change(entry)
            conf_state, data = node.raft.apply_conf_change(change), change.context
        history.append(Snapshot(entry.index, entry.term, conf_state, last.data + data))
