"""Which snapshots contradict a member's store."""

from contextlib import closing
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.mvcc.revision import TOMBSTONE_MARK, record_key
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.server.integrity.forks import has_other_history

FIRST_REVISION = 2
COMPACTED, DELETION = ".", "x"


def build_records(text):
    """Return one record for each letter, at consecutive revisions."""
    return {
        record_key(revision, 0) + (TOMBSTONE_MARK if letter == DELETION else b""): letter.encode()
        for revision, letter in enumerate(text, FIRST_REVISION)
        if letter != COMPACTED
    }


def build_store(text, compact_revision):
    def history(first, last, limit, bytes_max):
        pairs = sorted(build_records(text).items())
        return [pair for pair in pairs if first <= pair[0] < record_key(last + 1, 0)][:limit], True

    revision = FIRST_REVISION - 1 + len(text)
    return SimpleNamespace(revision=revision, compact_revision=compact_revision, history=history)


def build_snapshot(text, scheduled_revision, finished_revision):
    revisions = {SCHEDULED_COMPACTION_KEY: scheduled_revision, FINISHED_COMPACTION_KEY: finished_revision}
    markers = {key: record_key(revision, 0) for key, revision in revisions.items() if revision}
    backend = MemoryBackend()
    backend.write({KEY: build_records(text), META: markers})
    return backend.read()


class PolicyTests(SynchronousTestCase):
    def test_snapshot_is_of_another_history_only_if_compactions_cannot_explain_a_difference(self):
        for case, store, snapshot, expected in (
            ("an empty member", ("", 0), ("abc", 0, 0), False),
            ("no write since", ("abc", 0), ("abc", 0, 0), False),
            ("later writes", ("abc", 0), ("abcde", 0, 0), False),
            ("the leader has compacted our last write", ("abc", 0), ("a..de", 6, 6), False),
            ("the leader has compacted all of ours", ("abc", 0), ("...de", 6, 6), False),
            ("the leader has not finished our compaction", ("a.c", 4), ("ab.de", 6, 0), False),
            ("only the leader keeps a compacted deletion", ("a..", 4), ("a.xd", 4, 4), False),
            ("only we keep a compacted deletion", ("a.x", 4), ("a..d", 4, 4), False),
            ("another last write", ("abc", 0), ("abCde", 0, 0), True),
            ("the leader has fewer writes", ("abc", 0), ("ab", 0, 0), True),
            ("the leader has no write", ("abc", 0), ("", 0, 0), True),
            ("another write survives the compaction", ("abc", 0), ("aB.de", 6, 6), True),
            ("a deletion in place of our write", ("abc", 0), ("abxde", 4, 0), True),
            ("the leader keeps what we have overwritten", ("a.c", 4), ("aB.de", 6, 6), True),
        ):
            with closing(build_snapshot(*snapshot)) as view:
                self.assertIs(expected, has_other_history(build_store(*store), view), case)
