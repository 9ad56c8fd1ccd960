"""Observes what a member does by itself: the compactions that it proposes, and the damage that it reports."""

from collections.abc import Callable

from google.protobuf.message import Message

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.alarms import CORRUPT
from twistedetcd.server.warning_list import WarningKind
from twistedetcd.testing.checks import Operation, Unknown
from twistedetcd.testing.simulation.caller import Record
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept


def record_automatic_compactions(process: MemberProcess, record: Record) -> None:
    """Add the member's own proposals of compactions to the history, because the checker needs them all."""
    assert process.assembly is not None, "the member must be initialized"
    machine = process.machine

    def build_write(build: Callable[..., object], kind: str, request: Message, waiter: object) -> object:
        if kind == kinds.COMPACTION:
            now = machine.world.clock.seconds()
            record.operations.append(Operation(machine.name, now, None, request, Unknown("automatic")))
        return build(kind, request, waiter)

    intercept(process.assembly.member.intake, "_build_own_write", build_write)


def check_no_false_damage(process: MemberProcess) -> None:
    """Report it as a problem if a member finds its store damaged, although no fault has damaged one."""
    assert process.assembly is not None, "the member must be initialized"
    machine = process.machine
    member = process.assembly.member

    def check() -> None:
        findings = [
            warning.message for warning in member.warnings.current() if warning.kind is WarningKind.DAMAGE
        ]
        if member.snapshot_transfer.known_damage:
            findings.append(member.snapshot_transfer.known_damage)
        if member.alarms.is_active(CORRUPT):
            findings.append("CORRUPT is raised")
        if findings:
            machine.world.problem(machine.name, f"reports damage: {findings[0]}")

    member.node.on_tick.append(check)
