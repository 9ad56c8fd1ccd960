"""
Fuzz target for the WAL: after corruption it must yield a prefix of its records or fail to open.

Barring a checksum collision, it must never return an entry that was not saved, and every error must name the
file and offset.
"""

import re
from random import Random
from typing import NamedTuple

from twisted.internet.defer import execute

from twistedetcd.errors import WALCorruptError
from twistedetcd.interfaces import Recovered
from twistedetcd.raft.types import Entry, HardState
from twistedetcd.testing.simulated_files import SECTOR_BYTES, SimulatedFiles
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions
from twistedetcd.wal.segments import list_segments

WAL_DIRECTORY = "wal"
WAL_METADATA = b"\x08\x01\x10\x02"
MEMBER_ID = 0x8E9E05C52164694D  # a realistic 64-bit member ID
_WAL_OPTIONS = LogOptions(run_in_worker=execute, segment_bytes=4096)
_EXPECTED_ERROR_PATTERN = re.compile(
    rf"{WAL_DIRECTORY}/[0-9a-f]{{16}}-[0-9a-f]{{16}}\.wal is corrupt at offset [0-9]+: "
)


class WALRecoveryError(AssertionError):
    """A corrupted WAL returned data that was never saved, or was rejected without a file and offset."""


class _IntactWAL(NamedTuple):
    """An intact WAL, with every entry list and hard state that a prefix of its records can yield."""

    files: SimulatedFiles
    entries: set[tuple[Entry, ...]]
    recoverable_hard_states: set[HardState]


def fuzz_wal(random: Random) -> str:
    """
    Create a WAL, corrupt it, and open it.

    Returns:
        The outcome: ``whole``, ``cut`` (a prefix, its end repaired or gone) or ``refused``.

    Raises:
        WALRecoveryError: The WAL returned wrong data, or was rejected without a file and offset.
        Exception: Opening the WAL raised an unexpected exception.
    """
    saved = _build_intact_wal(random)
    entry_count = len(max(saved.entries, key=len))
    for _ in range(random.choice((1, 1, 1, 2, 5))):
        _corrupt_segment(random, saved.files)
    try:
        wal = SegmentedWAL.open(saved.files, WAL_DIRECTORY, options=_WAL_OPTIONS)
        recovered = wal.read_all()
    except WALCorruptError as error:
        if not _EXPECTED_ERROR_PATTERN.match(str(error)):
            raise WALRecoveryError(
                f"the WAL corruption error does not name a file and offset: {error}"
            ) from error
        return "refused"
    _check_recovered_wal(saved, recovered)
    # A recovered WAL must accept a new entry and keep it after reopening.
    index = recovered.entries[-1].index + 1 if recovered.entries else 1
    extra_entry = Entry(recovered.hard_state.term + 9, index, b"more")
    wal.save(None, [extra_entry])
    wal.close()
    reopened = SegmentedWAL.open(saved.files, WAL_DIRECTORY, options=_WAL_OPTIONS).read_all()
    if reopened.entries != [*recovered.entries, extra_entry]:
        raise WALRecoveryError("an entry appended after WAL recovery was lost")
    return "whole" if len(recovered.entries) == entry_count and recovered.broken_copy is None else "cut"


def _build_intact_wal(random: Random) -> _IntactWAL:
    files = SimulatedFiles(random)
    wal = SegmentedWAL.create(files, WAL_DIRECTORY, WAL_METADATA, options=_WAL_OPTIONS)
    log: list[Entry] = []
    state = HardState()
    entries: set[tuple[Entry, ...]] = {()}
    states = {state}
    for _ in range(random.randrange(1, 25)):
        term = max(1, state.term) + (random.random() < 0.1)
        # A new term's entries may replace some of the last.
        keep = len(log) - (random.randrange(3) if term > state.term else 0)
        del log[max(keep, state.commit) :]
        batch = [
            Entry(term, len(log) + 1 + offset, random.randbytes(random.choice((0, 10, 100, 900))))
            for offset in range(random.randrange(1, 4))
        ]
        for entry in batch:
            log.append(entry)
            entries.add(tuple(log))
        state = HardState(term, MEMBER_ID, random.randrange(state.commit, len(log) + 1))
        states.add(state)
        wal.save(state, batch)
    wal.close()
    return _IntactWAL(files, entries, states)


def _corrupt_segment(random: Random, files: SimulatedFiles) -> None:
    """Apply one random corruption to a random WAL segment."""
    name = random.choice(list_segments(files, WAL_DIRECTORY))
    file = files.open(f"{WAL_DIRECTORY}/{name}")
    size = file.size()
    if not size:
        return  # already truncated to zero bytes
    at = random.randrange(size)
    kind = random.randrange(7)
    if kind == 0:
        file.write(at, bytes((file.read(at, 1)[0] ^ 1 << random.randrange(8),)))
    elif kind == 1:
        file.write(at, random.randbytes(random.choice((1, 7, 8, 100))))
    elif kind == 2:
        file.write(at, bytes(random.choice((1, 8, 100))))
    elif kind == 3:
        start = at - at % SECTOR_BYTES
        file.write(start, bytes(min(SECTOR_BYTES, size - start)))
    elif kind == 4:
        file.truncate(at)
    elif kind == 5:
        file.write(at, file.read(random.randrange(size), random.choice((8, 64, SECTOR_BYTES))))
    else:
        length = random.choice((0, 1, size - at, 2**32, 2**55, 2**63, 2**64 - 1))
        file.write(at - at % 8, length.to_bytes(8, "little"))


def _check_recovered_wal(saved: _IntactWAL, recovered: Recovered) -> None:
    if tuple(recovered.entries) not in saved.entries:
        raise WALRecoveryError(f"the WAL returned entries that were never saved: {recovered.entries}")
    if recovered.hard_state not in saved.recoverable_hard_states:
        raise WALRecoveryError(f"the WAL returned a state that was never saved: {recovered.hard_state}")
    if recovered.metadata != WAL_METADATA:
        raise WALRecoveryError(f"the WAL returned metadata that was never saved: {recovered.metadata!r}")
