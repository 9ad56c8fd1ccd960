"""Helpers for the checker tests: valid histories, and mutations that inject a single violation."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from tests.testing.checks.world import World
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.testing.checks import (
    Change,
    History,
    Operation,
    Rule,
    Violation,
    Watch,
    Witness,
    check,
)
from twistedetcd.testing.checks.leases import LeaseTerms
from twistedetcd.testing.checks.model import ReferenceModel

SEEDS = range(40)


@lru_cache(len(SEEDS))
def world(seed: int) -> World:
    """Return a cached simulated history, which callers must not modify."""
    return World(seed).run()


class Case(NamedTuple):
    """The arguments for `check`."""

    operations: list[Operation]
    watches: list[Watch]
    changes: list[Change]
    members: dict[str, list[Change]]
    terms: LeaseTerms

    @classmethod
    def of(cls, world: World) -> Case:
        changes = list(world.store.changes)
        return cls(
            list(world.operations),
            list(world.watches),
            changes,
            {"m1": list(changes), "m2": list(changes)},
            world.terms,
        )

    def check(self) -> list[Violation]:
        return check(
            History(self.operations, self.watches),
            Witness(self.changes),
            members={name: Witness(changes) for name, changes in self.members.items()},
            terms=self.terms,
            settled=True,
        )

    def model(self, revision: int) -> ReferenceModel:
        """The state at a revision."""
        model = ReferenceModel(strict_leases=False)
        for change in self.changes[: revision - 1]:
            model.commit(change.events)
        return model


@lru_cache(len(SEEDS))
def baseline_violations(seed: int) -> list[Violation]:
    """Return the violations found before any mutation."""
    return Case.of(world(seed)).check()


Mutation = Callable[[Case], "Case | None"]


class MutationCase(SynchronousTestCase):
    """Base class for tests that apply one mutation to many valid histories."""

    def assertCaught(self, rule: Rule, mutate: Mutation, at_least: int = 3) -> None:
        """
        Assert that each valid history passes, and that its mutation violates the rule.

        ``mutate`` returns ``None`` if it does not apply to a history; it must apply to ``at_least`` of them.
        """
        caught = 0
        for seed in SEEDS:
            case = Case.of(world(seed))
            wrong = mutate(case)
            if wrong is not None:
                self.assertEqual([], baseline_violations(seed), seed)
                found = wrong.check()
                self.assertIn(rule, {violation.rule for violation in found}, (seed, list(map(str, found))))
                caught += 1
            if caught >= max(at_least, 4):
                break
        self.assertGreaterEqual(caught, at_least)


def copy_of(message: Any) -> Any:
    """Return a mutable copy of a message."""
    other = type(message)()
    other.CopyFrom(message)
    return other


def replace_record(records: list[Any], old: Any, **fields: Any) -> list[Any]:
    """Return the records with fields of one of them replaced."""
    return [replace(record, **fields) if record is old else record for record in records]


def at_revision(message: Any, revision: int) -> Any:
    """A response with another revision in its header."""
    other = copy_of(message)
    other.header.revision = revision
    return other


def put_event(key: bytes, value: bytes, revision: int) -> Event:
    """A put that no client requested."""
    return Event(
        kv={
            "key": key,
            "value": value,
            "create_revision": revision,
            "mod_revision": revision,
            "version": 1,
        }
    )


def first(items: Sequence[Any]) -> Any:
    """Return the first item, or ``None``."""
    return items[0] if items else None
