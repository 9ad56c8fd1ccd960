"""The maps and sets that PyPy uses are those of the ``BTrees`` package, as far as they are used."""

from random import Random

import BTrees.OOBTree
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util import ordered

KEYS = [b"%d" % number for number in range(30)]
LIMITS = [None, b"", b"3", b"4x", b"~"]


class OrderedTests(SynchronousTestCase):
    def both(self, do):
        """Do the same to both; returns what came of it, or the kind of the error."""
        outcomes = []
        for tree in self.trees:
            try:
                outcomes.append(do(tree))
            except Exception as error:
                outcomes.append(type(error))
        self.assertEqual(*outcomes)
        return outcomes[0]

    def test_map(self):
        """Whatever is changed, all that is asked afterwards has the same answer."""
        self.trees = BTrees.OOBTree.OOBTree(), ordered.OOBTree()
        random = Random(1)
        for step in range(600):
            key = random.choice(KEYS)
            change = random.choice(
                [
                    lambda tree, key=key, step=step: tree.__setitem__(key, step),
                    lambda tree, key=key, step=step: tree.insert(key, step),
                    lambda tree, key=key: tree.__delitem__(key),
                    lambda tree, key=key: tree.pop(key),
                    lambda tree, key=key: tree.pop(key, None),
                ]
            )
            self.both(change)
            limits = (
                random.choice(LIMITS),
                random.choice(LIMITS),
                random.random() < 0.5,
                random.random() < 0.5,
            )
            for parts in ("keys", "values", "items"):
                self.both(lambda tree, parts=parts, limits=limits: list(getattr(tree, parts)(*limits)))
            self.both(lambda tree, limits=limits: list(tree.itervalues(*limits)))
            self.both(lambda tree, limits=limits: list(tree.iteritems(*limits)))
            self.both(lambda tree, limits=limits: len(tree.keys(*limits)))
            place = random.randrange(-4, 4)
            self.both(lambda tree, limits=limits, place=place: tree.keys(*limits)[place])
            self.both(lambda tree, key=key: (tree.get(key), key in tree, len(tree), list(tree)))
            self.both(lambda tree, key=key: tree[key])
            self.both(lambda tree, limits=limits: tree.maxKey(limits[0]))

    def test_set(self):
        """The same for a set, of which only the keys are asked."""
        self.trees = BTrees.OOBTree.OOTreeSet(), ordered.OOTreeSet()
        random = Random(2)
        for _ in range(300):
            key = random.choice(KEYS)
            add = random.random() < 0.6
            self.both(lambda tree, key=key, add=add: tree.add(key) if add else tree.remove(key))
            self.both(lambda tree, key=key: (key in tree, len(tree), bool(tree), list(tree)))
            self.both(lambda tree, key=key: list(tree.keys(key, excludemin=True)))
