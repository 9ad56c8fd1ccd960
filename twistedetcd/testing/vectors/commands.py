"""Test vectors for cluster interactions: the command table and the simple commands."""

from collections.abc import Callable, Mapping

from twistedetcd.raft.describe import role_name
from twistedetcd.raft.errors import RaftError
from twistedetcd.raft.types import NO_LIMIT
from twistedetcd.testing.vectors.delivery import deliver_msgs, send_snapshot, stabilize
from twistedetcd.testing.vectors.driving import process_append_thread, process_apply_thread, process_ready
from twistedetcd.testing.vectors.environment import ClusterEnvironment, Node
from twistedetcd.testing.vectors.nodes import add_nodes
from twistedetcd.testing.vectors.proposing import propose, propose_conf_change
from twistedetcd.testing.vectors.rendering import format_entry
from twistedetcd.testing.vectors.syntax import CommandError, Directive, VectorError, parse_number_argument

type CommandHandler = Callable[[ClusterEnvironment, Directive], None]


class ClusterInteractionRunner:
    """The runner for one file of cluster interaction directives."""

    def __init__(self) -> None:
        self._cluster_environment = ClusterEnvironment()

    def run_directive(self, directive: Directive) -> str:
        """Run a directive and return its output followed by any error, or ``ok`` if there is neither."""
        output = self._cluster_environment.output
        output.take_text()
        try:
            command = COMMANDS.get(directive.command)
            if command is None:
                raise CommandError("unknown command")
            command(self._cluster_environment, directive)
        except (CommandError, RaftError) as error:
            return output.take_text() + str(error)
        return output.take_text() or "ok"


def _run_breakpoint_command(environment: ClusterEnvironment, directive: Directive) -> None:
    """``_run_breakpoint_command``: do nothing; set a debugger breakpoint here."""


def _campaign(environment: ClusterEnvironment, directive: Directive) -> None:
    """``campaign ID``: start an election on a node."""
    environment.node(directive.first_node_id()).raft.campaign()


def _compact_log(environment: ClusterEnvironment, directive: Directive) -> None:
    """``compact ID INDEX``: compact a node's log and print the remaining entries."""
    id, index = _parse_two_node_ids(directive)
    node = environment.node(id)
    node.storage.compact(index)
    _print_stored_entries(environment, node)


def _forget_leader(environment: ClusterEnvironment, directive: Directive) -> None:
    """``forget-leader ID``: make a node forget its current leader."""
    environment.node(directive.first_node_id()).raft.forget_leader()


def _set_log_level(environment: ClusterEnvironment, directive: Directive) -> None:
    """``log-level LEVEL``: set the minimum level of the Raft log lines that are printed."""
    if not directive.arguments:
        raise VectorError("log-level needs a level")
    environment.output.set_log_level(directive.arguments[0].key)


def _print_raft_log(environment: ClusterEnvironment, directive: Directive) -> None:
    """``raft-log ID``: print the entries in a node's storage."""
    _print_stored_entries(environment, environment.node(directive.first_node_id()))


def _print_stored_entries(environment: ClusterEnvironment, node: Node) -> None:
    first, last = node.storage.first_index(), node.storage.last_index()
    if last < first:
        environment.output.write(f"log is empty: first index={first}, last index={last}")
        return
    for entry in node.storage.entries(first, last + 1, NO_LIMIT):
        environment.output.write(f"{format_entry(entry)}\n")


def _print_raft_state(environment: ClusterEnvironment, directive: Directive) -> None:
    """``raft-state``: print each node's role, voter status, term and leader."""
    for node in environment.nodes:
        status = node.raft.status()
        voters = (*status.configuration.voters, *status.configuration.voters_outgoing)
        vote = "(Voter)" if node.id in voters else "(Non-Voter)"
        role, lead = role_name(status.soft_state.role), status.soft_state.lead
        term = status.hard_state.term
        environment.output.write(f"{node.id}: {role} {vote} Term:{term} Lead:{lead}\n")


def _request_read_index(environment: ClusterEnvironment, directive: Directive) -> None:
    """``read-index ID WORD``: send a ReadIndex request with WORD as its context."""
    if len(directive.arguments) != 2:
        raise VectorError("read-index needs a node ID and a request context")
    environment.node(directive.first_node_id()).raft.read_index(directive.arguments[1].key.encode())


def _report_snapshot_status(environment: ClusterEnvironment, directive: Directive) -> None:
    """``report-snapshot ID TO status=finish|failure``: report the outcome of a snapshot transfer."""
    id, to = _parse_two_node_ids(directive)
    [*statuses] = [value for key, value in directive.options() if key == "status"]
    if statuses not in (["finish"], ["failure"]):
        raise VectorError("report-snapshot needs status=finish or status=failure")
    environment.node(id).raft.report_snapshot(to, delivered=statuses == ["finish"])


def _report_unreachable(environment: ClusterEnvironment, directive: Directive) -> None:
    """``report-unreachable ID TO``: report to node ID that node TO is unreachable."""
    if len(directive.node_ids()) != 2:
        raise CommandError(
            "must specify exactly two node indexes: node on which to report, and reported node"
        )
    id, to = directive.node_ids()
    environment.node(id).raft.report_unreachable(to)


def _set_randomized_election_timeout(environment: ClusterEnvironment, directive: Directive) -> None:
    """``set-randomized-election-timeout ID timeout=TICKS``: override the timeout until its next reset."""
    timeouts = [parse_number_argument(value) for key, value in directive.options() if key == "timeout"]
    if len(timeouts) != 1:
        raise VectorError("set-randomized-election-timeout needs timeout=TICKS")
    # The only use of Raft's private state: the public API deliberately cannot set this timeout.
    environment.node(directive.first_node_id()).raft._raft.randomized_election_ticks = timeouts[0]


def _print_replication_progress(environment: ClusterEnvironment, directive: Directive) -> None:
    """``status ID``: print the leader's replication progress for each member."""
    for id, progress in environment.node(directive.first_node_id()).raft.status().progress.items():
        environment.output.write(f"{id}: {progress}\n")


def _tick_election_timeout(environment: ClusterEnvironment, directive: Directive) -> None:
    """``tick-election ID``: tick a node through one election timeout."""
    raft = environment.node(directive.first_node_id()).raft
    for _ in range(raft.config.election_ticks):
        raft.tick()


def _tick_heartbeat_interval(environment: ClusterEnvironment, directive: Directive) -> None:
    """``tick-heartbeat ID``: tick a node through one heartbeat interval."""
    raft = environment.node(directive.first_node_id()).raft
    for _ in range(raft.config.heartbeat_ticks):
        raft.tick()


def _transfer_leadership(environment: ClusterEnvironment, directive: Directive) -> None:
    """``transfer-leadership from=ID to=ID``: start a leadership transfer."""
    node_ids = {key: parse_number_argument(value) for key, value in directive.options()}
    if node_ids.keys() != {"from", "to"}:
        raise VectorError("transfer-leadership needs from=ID and to=ID")
    environment.node(node_ids["from"]).raft.transfer_leader(node_ids["to"])


def _parse_two_node_ids(directive: Directive) -> tuple[int, int]:
    ids = directive.node_ids()
    if len(ids) != 2:
        raise VectorError(f"{directive.command} needs two numbers as arguments")
    return ids[0], ids[1]


COMMANDS: Mapping[str, CommandHandler] = {
    "_breakpoint": _run_breakpoint_command,
    "add-nodes": add_nodes,
    "campaign": _campaign,
    "compact": _compact_log,
    "deliver-msgs": deliver_msgs,
    "forget-leader": _forget_leader,
    "log-level": _set_log_level,
    "process-append-thread": process_append_thread,
    "process-apply-thread": process_apply_thread,
    "process-ready": process_ready,
    "propose": propose,
    "propose-conf-change": propose_conf_change,
    "raft-log": _print_raft_log,
    "raft-state": _print_raft_state,
    "read-index": _request_read_index,
    "report-snapshot": _report_snapshot_status,
    "report-unreachable": _report_unreachable,
    "send-snapshot": send_snapshot,
    "set-randomized-election-timeout": _set_randomized_election_timeout,
    "stabilize": stabilize,
    "status": _print_replication_progress,
    "tick-election": _tick_election_timeout,
    "tick-heartbeat": _tick_heartbeat_interval,
    "transfer-leadership": _transfer_leadership,
}
