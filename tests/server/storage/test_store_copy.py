"""Defragmentation copies a changing store exactly, and finishes whatever is written meanwhile."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.snap.test_record_stream import content
from tests.tiers import extended
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError
from twistedetcd.schema import KEY
from twistedetcd.server.storage import store_copy
from twistedetcd.server.storage.store_copy import StoreCopy


class StoreCopyTests(SynchronousTestCase):
    def setUp(self):
        self.patch(store_copy, "COPY_BATCH_KEYS_MAX", 5)
        self.source, self.target = MemoryBackend(), MemoryBackend()

    @extended
    def test_copy_equals_the_store_whatever_is_written_between_its_parts(self):
        for seed in range(200):
            random, source, target = Random(seed), MemoryBackend(), MemoryBackend()
            copy = StoreCopy(source, target.write)

            def write(count, buckets, random=random, source=source, copy=copy):
                batch = {}
                for _ in range(count):
                    key = bytes(random.choices(b"\0ab\xff", k=random.randint(1, 3)))
                    batch.setdefault(random.choice(buckets), {})[key] = random.choice(
                        (None, b"", random.randbytes(2))
                    )
                source.write(batch)
                copy.repeat_write(batch)

            write(random.choice((0, 10, 100)), (b"auth", KEY, b"meta"))
            while copy.copy_next_part():
                write(random.randrange(4), (b"alarm", b"auth", KEY, b"meta", b"new"))
            write(3, (b"auth", KEY, b"newer"))
            self.assertEqual(content(source), content(target), seed)

    def test_new_revisions_are_written_to_the_copy_only_once(self):
        written = []
        copy = StoreCopy(self.source, lambda batch: written.extend(batch.get(KEY, ())))
        self.source.write({KEY: {b"%03d" % number: b"" for number in range(20)}})
        for number in range(20, 100):
            if not copy.copy_next_part():
                break
            self.source.write(batch := {KEY: {b"%03d" % number: b""}})
            copy.repeat_write(batch)
        self.assertEqual(list(content(self.source)[KEY]), written)

    def test_failure_to_repeat_a_write_fails_the_copy_but_not_the_commit(self):
        def write(batch):
            if b"late" in batch:
                raise BackendError("no space")

        copy = StoreCopy(self.source, write)
        self.assertFalse(copy.copy_next_part())
        copy.repeat_write({b"late": {b"key": b"value"}})
        self.assertRaises(BackendError, copy.raise_if_failed)
