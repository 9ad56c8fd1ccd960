"""Checks that a member acknowledges no write in a history that is about to be discarded."""

from typing import NamedTuple

from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.testing.checks import Operation, Rule, Violation
from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine
from twistedetcd.testing.simulation.in_process import Applications
from twistedetcd.testing.simulation.process import MemberProcess


class _AcknowledgedPut(NamedTuple):
    operation: Operation
    history: str
    was_member_serving: bool


class DiscardedWriteCheck:
    """
    Follows the applications' puts through a disaster, after which only one history continues.

    Each acknowledged put must be in that history.  The exception is a put on a member that served clients in
    another history: the cluster reports such a rival, and the operator has chosen to discard its data.
    """

    def __init__(self, cluster: AutoCluster, applications: Applications) -> None:
        self._cluster = cluster
        self._puts: list[_AcknowledgedPut] = []
        applications.on_put_acknowledged.append(self._record)

    def _record(self, process: MemberProcess, put: Operation) -> None:
        assert isinstance(process.machine, AutoMachine), "the cluster manages itself"
        history = self._cluster.history_of(process.machine)
        self._puts.append(_AcknowledgedPut(put, history, process.has_served))

    def find_violations(self) -> list[Violation]:
        """Return the puts that are lost.  All members must have the same history again."""
        survivor = self._cluster.machines[0]
        assert isinstance(survivor, AutoMachine), "the cluster manages itself"
        history = self._cluster.history_of(survivor)
        return [
            Violation(Rule.DURABLE, f"the {history} lacks a put of the {put.history}", [put.operation])
            for put in self._puts
            if (put.history == history or not put.was_member_serving)
            and not self._contains(history, put.operation)
        ]

    def _contains(self, history: str, put: Operation) -> bool:
        assert isinstance(put.request, PutRequest), "only puts are recorded"
        change = self._cluster.chronicles[history].change_at(put.revision)
        return change is not None and [event.kv.value for event in change.events] == [put.request.value]
