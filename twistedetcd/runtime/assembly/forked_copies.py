"""
Saves a copy of a member's store before it is replaced by a leader's snapshot that has other writes.

If the disks of a majority were rolled back, this member may have the only copy of acknowledged writes.  Raft
cannot detect that once the leader has trimmed its log.  But when the leader's snapshot arrives, both stores
are on this member's disk, and can be compared.

The copy is made after raft has accepted the snapshot, and before the WAL records it.  No entry is applied in
between, and a restart still opens the old store.  So a member that cannot make the copy stops, and keeps its
data.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from hashlib import sha256
from typing import NamedTuple

from twistedetcd.errors import BackendError, DataDamagedError, EtcdError, MemberError, StoppedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import rename_durably
from twistedetcd.files.set_aside import FORKED_PREFIX, find_forked_copies
from twistedetcd.files.space import free_space_reserve_bytes, require_free_space
from twistedetcd.interfaces import IBackend, IImage, RunInThread
from twistedetcd.mvcc.store import Store
from twistedetcd.server.integrity.forks import has_other_history
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.logger import Logger

_UNFINISHED_NAME = "member.forked.tmp"


class ReplacedStore(NamedTuple):
    """The store that a snapshot is about to replace, as `ForkedCopies` needs it."""

    keys: Store
    transfer: SnapshotTransfer
    differs_from_leader: Callable[[], bool]
    """Returns whether the periodic comparison has found a difference, which may be in any record."""


class ForkedCopies:
    """Copies a store that contradicts the leader's snapshot, and warns until an operator removes the copy."""

    _log = Logger()

    def __init__(self, run_in_worker: RunInThread, directory: DataDirectory, store: ReplacedStore) -> None:
        self._run_in_worker = run_in_worker
        self._directory = directory.path
        self._files = directory.files
        self._store = store
        self._paths = set(find_forked_copies(self._files, self._directory))
        self._is_stopped = False
        store.transfer.on_snapshot_accepted.append(self._save_if_forked)

    def start(self) -> None:
        """Allow copies."""
        self._is_stopped = False

    def stop(self) -> None:
        """Abandon the copy that is being written, if any."""
        self._is_stopped = True

    def warnings(self) -> Iterator[MemberWarning]:
        with suppress(OSError):  # An error does not prove that the copy is gone.
            self._paths = set(filter(self._files.exists, self._paths))
        for path in sorted(self._paths):
            yield MemberWarning(
                WarningKind.DIVERGENCE,
                f"This member's data differed from its leader's, and was saved to {path} before a snapshot "
                "replaced it. That file may have writes that the cluster lacks. Take the keys that you need "
                'from it, and then move it away; see "The members disagree" in docs/emergencies.md.',
                subject=path,
            )

    async def _save_if_forked(self, received: IBackend) -> None:
        if not self._is_forked(received):
            return
        self._log.warn("this member's data differs from the leader's snapshot; saving a copy first")
        try:
            _, image = await self._store.transfer.create_db_snapshot()
            with closing(image):
                self._paths.add(await self._save(image))
        except DataDamagedError as error:
            # Damage explains the difference, and the snapshot repairs it.
            self._log.warn("cannot save a copy of a damaged store: {error}", error=str(error))
        except (EtcdError, MemberError, OSError) as error:
            if self._is_stopped:
                raise StoppedError from error
            raise MemberError(
                "this member's data differs from its leader's, and cannot be saved before a snapshot "
                f'replaces it: {error}; the data is unchanged; see "The members disagree" in '
                "docs/emergencies.md"
            ) from error

    def _is_forked(self, received: IBackend) -> bool:
        if self._store.transfer.known_damage:
            return False
        if self._store.differs_from_leader():
            return True
        try:
            with closing(received.read()) as view:
                return has_other_history(self._store.keys, view)
        except BackendError as error:
            # An unreadable store cannot be copied either.
            self._log.warn("cannot compare the store with the leader's snapshot: {error}", error=str(error))
            return False

    async def _save(self, image: IImage) -> str:
        """Write a snapshot file durably, and return its path."""
        run, files = self._run_in_worker, self._files
        unfinished = os.path.join(self._directory, _UNFINISHED_NAME)
        reserve_bytes = free_space_reserve_bytes(image.size_bytes)
        await run(partial(files.remove, unfinished))
        await run(
            partial(
                require_free_space, files, self._directory, image.size_bytes, "save a copy", reserve_bytes
            )
        )
        try:
            digest = await self._write(image, unfinished)
            # The name has the digest, so the rename can overwrite only an equal copy from before a crash.
            name = f"{FORKED_PREFIX}{self._store.keys.revision}-{digest[:4].hex()}.db"
            path = os.path.join(self._directory, name)
            await run(partial(rename_durably, files, unfinished, path))
        except Exception:
            await run(partial(files.remove, unfinished))
            raise
        return path

    async def _write(self, image: IImage, path: str) -> bytes:
        """Write the image and its digest, as ``snapshot save`` does, and return that digest."""
        run, digest, offset = self._run_in_worker, sha256(), 0
        with closing(await run(partial(self._files.open, path, create=True))) as file:
            for chunk in image.chunks():
                await run(partial(file.write, offset, chunk))
                if self._is_stopped:
                    raise StoppedError
                digest.update(chunk)
                offset += len(chunk)
            await run(partial(file.write, offset, digest.digest()))
            await run(file.sync)
        return digest.digest()
