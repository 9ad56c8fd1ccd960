"""A mirror's frozen copy behaves like a read-only view of a plain dictionary."""

import operator
from random import Random
from types import MappingProxyType

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.records import FrozenRecords, apply_changes
from twistedetcd.pb.kv_pb2 import KeyValue

EXTRA = {b"0": KeyValue(version=-1), b"extra": KeyValue()}
OPERATIONS_ON_ALL_KEYS = [
    list,
    dict,
    repr,
    str,
    lambda records: list(reversed(records)),
    lambda records: list(records.items()),
    lambda records: list(reversed(records.values())),
    lambda records: records.keys() & EXTRA.keys(),
    lambda records: (type(records.copy()), records.copy()),
    lambda records: (records | EXTRA, EXTRA | records, records | records),
    lambda records: (records == EXTRA, records != EXTRA, records == 1),
]


class FrozenRecordsTests(SynchronousTestCase):
    def assert_same_lookups(self, expected, actual, keys):
        self.assertEqual(len(expected), len(actual))
        for key in keys:
            for spelling in (key, key.decode()):
                self.assertEqual(key in expected, spelling in actual)
                self.assertIs(expected.get(key, 7), actual.get(spelling, 7))
                if key in expected:
                    self.assertIs(expected[key], actual[spelling])
                else:
                    self.assertRaises(KeyError, operator.getitem, actual, spelling)

    def test_every_copy_of_a_random_history_equals_a_full_copy_also_in_its_order(self):
        for size in (0, 1, 3, 4, 9, 25):
            random = Random(size)
            keys = [b"%d" % number for number in range(size + 2)]
            records = {key: KeyValue() for key in keys[:size]}
            frozen, history = FrozenRecords(dict(records)), []
            for version in range(40):
                # Few keys change, so that some are deleted and created again between two full copies.
                changed_keys = random.sample(keys[:2] + keys[-2:], random.randint(1, 2))
                changes = {key: random.choice([None, KeyValue(version=version)]) for key in changed_keys}
                apply_changes(records, changes)
                following = frozen.with_changes(changes)
                frozen = FrozenRecords(dict(records)) if following is None else following
                history.append((MappingProxyType(dict(records)), MappingProxyType(frozen)))
                if random.random() < 0.1:
                    self.assertEqual(list(records), list(frozen))
            for expected, actual in history:
                self.assert_same_lookups(expected, actual, keys[:3] + keys[-3:])
                self.assertEqual(list(expected.items()), list(actual.items()))

    def test_text_is_not_compared_with_bytes(self):
        """``python -bb`` raises an error for that comparison."""

        class Text(str):
            __hash__ = str.__hash__

            def __eq__(self, other):
                raise BytesWarning

        record = KeyValue()
        self.assertIs(record, FrozenRecords({b"key": record})[Text("key")])

    def test_copy_offers_what_a_view_of_a_dictionary_does(self):
        records = {b"%d" % number: KeyValue(version=number) for number in range(9)}
        changes = {b"1": None, b"2": KeyValue(), b"new": KeyValue()}
        original = FrozenRecords(dict(records))
        apply_changes(records, changes)
        expected = MappingProxyType(records)
        for operation in [*OPERATIONS_ON_ALL_KEYS, lambda one: (one == expected, records == one)]:
            actual = MappingProxyType(original.with_changes(changes))
            self.assertEqual(operation(expected), operation(actual))
        actual.copy().clear()
        self.assertEqual(expected, actual)

    def test_changes_are_kept_only_up_to_the_square_root_of_the_keys(self):
        frozen = FrozenRecords({b"%d" % number: KeyValue() for number in range(9)})
        for key in (b"0", b"1", b"2"):
            frozen = frozen.with_changes({key: None})
        self.assertIsNone(frozen.with_changes({b"3": None}))
