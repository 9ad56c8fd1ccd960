"""The order of appliers in a chain."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from twistedetcd.apply.chain import chain
from twistedetcd.interfaces import IApplier


@implementer(IApplier)
class NamedApplier:
    """An applier that adds its name to the result of the next one."""

    def __init__(self, name: str, next_applier: IApplier | None = None) -> None:
        self.name, self.next_applier = name, next_applier

    def apply(self, request: Any, context: Any) -> Any:
        return [
            self.name,
            *(self.next_applier.apply(request, context) if self.next_applier else [request, context]),
        ]


class ChainTests(SynchronousTestCase):
    def test_appliers_run_outermost_first_and_store_last(self) -> None:
        applier = chain(
            NamedApplier("store"),
            [lambda next_applier: NamedApplier("one", next_applier), lambda f: NamedApplier("two", f)],
        )
        self.assertEqual(["one", "two", "store", "request", "context"], applier.apply("request", "context"))

    def test_applier_chain_without_wrappers_returns_the_store_applier_unchanged(self) -> None:
        store = NamedApplier("store")
        self.assertIs(store, chain(store))

    def test_chain_rejects_object_that_is_not_an_applier(self) -> None:
        factories: Any = [lambda next_applier: object()]
        self.assertRaises(TypeError, chain, NamedApplier("store"), factories)
