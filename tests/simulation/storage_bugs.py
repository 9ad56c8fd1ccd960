"""Bugs to plant in the storage jobs. Each is a small change that a maintainer could make by mistake."""

import inspect
import sys
import textwrap
from unittest.mock import patch

from tests.simulation.detection import until_detected, until_faults_end
from twistedetcd.mvcc.store import Store
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.storage.committer import Committer, CommitterState
from twistedetcd.server.storage.defragmentation import Defragmentation
from twistedetcd.server.storage.snapshots import RaftSnapshotManager
from twistedetcd.server.storage.store_copy import StoreCopy
from twistedetcd.testing.simulation.dense.scenario import DenseSimulation

MEMBERS = 3
SECONDS = 15.0


def edit_method(owner, name, old, new):
    """Return a patch that changes a method's source text. It fails if the code no longer has that text."""
    source = inspect.getsource(getattr(owner, name))
    assert source.count(old) == 1, f"{owner.__name__}.{name} does not contain {old!r} once"
    edited = textwrap.dedent(source.replace(old, new))
    defined = {}
    exec(edited, vars(sys.modules[owner.__module__]), defined)
    return patch.object(owner, name, defined[name])


def conclude_the_pause_from_a_flush():
    """An earlier waiter may have begun the next commit, and nothing checks that before the switch."""
    resume = Committer.resume

    def pause(_, committer):
        if committer.state is CommitterState.IDLE:
            committer._state = CommitterState.PAUSED
        elif committer.state is CommitterState.COMMITTING:
            committer._state = CommitterState.PAUSING

    def resume_at_any_time(committer):
        if committer.state is CommitterState.PAUSING:
            committer._state = CommitterState.COMMITTING
        resume(committer)

    return patch.multiple(
        Committer,
        flush_and_pause=lambda committer: committer.flush().addCallback(pause, committer),
        require_paused=lambda committer: None,
        resume=resume_at_any_time,
    )


def notify_aborted_work_before_the_new_state_is_active():
    return edit_method(
        EtcdServer,
        "replace_store",
        "self.compactions.aborting():\n",
        "self.compactions.aborting():\n            pass\n        if True:\n",
    )


def end_a_flush_with_the_commit_in_flight():
    return edit_method(
        Committer,
        "flush",
        "if not self._write_buffer.operations:",
        "if not self._write_buffer.operations or self._is_committing:",
    )


def forget_writes_behind_the_cursor_in_its_bucket():
    return edit_method(StoreCopy, "repeat_write", "if key < self._next_key", "if key > self._next_key")


def switch_to_the_copy_of_a_store_that_a_snapshot_has_replaced():
    return edit_method(
        Defragmentation, "_copy_and_switch", "self._backend.target is source and Deferred", "Deferred"
    )


def stop_without_waiting_for_a_defragmentation():
    return edit_method(
        EtcdServer, "_stop_and_commit_backend", "            self.defragmentation.stop(),\n", ""
    )


def record_a_compaction_only_when_it_has_finished():
    """The end of the compaction repairs the store, so only a restart during it would notice."""
    return edit_method(Store, "compact", "self._write_buffer.put(", "(")


def release_the_wal_up_to_the_applied_index():
    """A purge then deletes the snapshot's record, and the next snapshot repairs the WAL."""
    return edit_method(
        RaftSnapshotManager,
        "_take_snapshot",
        "release_to(snapshot.index)",
        "release_to(self._snapshot_source.get_applied_index())",
    )


STORAGE_BUGS = {
    "pause-during-commit": conclude_the_pause_from_a_flush,
    "callbacks-during-switch": notify_aborted_work_before_the_new_state_is_active,
    "early-flush": end_a_flush_with_the_commit_in_flight,
    "incomplete-copy": forget_writes_behind_the_cursor_in_its_bucket,
    "obsolete-copy": switch_to_the_copy_of_a_store_that_a_snapshot_has_replaced,
    "early-stop": stop_without_waiting_for_a_defragmentation,
    "unrecorded-compaction": record_a_compaction_only_when_it_has_finished,
    "early-release": release_the_wal_up_to_the_applied_index,
}


def catches(name, seed):
    """Return whether a dense seed with a planted bug reports a problem before its faults end."""
    with STORAGE_BUGS[name]():
        simulation = DenseSimulation(seed, MEMBERS)
        with until_detected(""), until_faults_end(simulation):
            simulation.run(SECONDS)
    return bool(simulation.world.problems)
