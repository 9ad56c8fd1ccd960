"""
Fuzz target for database snapshots: a corrupted file must be readable or rejected with a reason.

Only meta pages have checksums, so corruption may go undetected. Even then, keys must ascend, no bucket may be
larger than the file, and only ``SnapshotImageError`` may be raised.
"""

import re
from random import Random

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import SnapshotImageError
from twistedetcd.schema import SNAPSHOT_BUCKETS
from twistedetcd.snap.bbolt.pages import PAGE_BYTES, MetaPage, encode_meta
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.bbolt.trees import KEY_BYTES_MAX
from twistedetcd.snap.bbolt.writing import prepare_db_snapshot
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.util.work import run_to_completion

_EXPECTED_ERROR_PATTERN = re.compile(
    r"database snapshot image (is damaged |is cut short: |is invalid: |lacks |has )[ -~]+"
)


def fuzz_database_snapshot(random: Random) -> str:
    """
    Create a database snapshot, corrupt it, and read it.

    Returns:
        The outcome: ``read`` or ``refused``.

    Raises:
        AssertionError: The data violates an invariant, or the error gives no reason.
        Exception: The reader raised an unexpected exception.
    """
    data = bytearray(_build_valid_snapshot(random))
    for _ in range(random.choice((1, 1, 3, 30))):
        _corrupt_snapshot(random, data)
    if random.random() < 0.3:
        # A valid meta page makes the reader trust the corrupted pages.
        pages = len(data) // PAGE_BYTES
        meta = MetaPage(PAGE_BYTES, random.randrange(2, max(3, pages)), pages, 2)
        data[:PAGE_BYTES] = encode_meta(0, meta)
    file = SimulatedFiles(random).open("image", create=True)
    file.write(0, bytes(data))
    try:
        image = DBSnapshotReader(file)
        for bucket in image.buckets:
            _check_bucket_contents(image, bucket, len(data))
    except SnapshotImageError as error:
        assert _EXPECTED_ERROR_PATTERN.fullmatch(str(error)), f"refused without a reason: {error}"
        return "refused"
    return "read"


def _build_valid_snapshot(random: Random) -> bytes:
    backend = MemoryBackend()
    for bucket in random.sample(SNAPSHOT_BUCKETS, random.randrange(4)):
        size = random.choice((3, 17, 200, KEY_BYTES_MAX))
        keys = [random.randbytes(random.randint(1, size)) for _ in range(random.choice((1, 10, 100)))]
        backend.write({bucket: {key: bytes(random.choice((0, 9, 300, 5000))) for key in keys}})
    preparing = prepare_db_snapshot(backend.read(), leaf_bytes=PAGE_BYTES)  # small leaves, for more branches
    return b"".join(run_to_completion(preparing).chunks())


def _corrupt_snapshot(random: Random, data: bytearray) -> None:
    """Corrupt or truncate a snapshot, favoring page and element headers."""
    if not data:
        return
    at = random.randrange(len(data))
    if random.random() < 0.7:
        at = at - at % PAGE_BYTES + random.randrange(100)
    kind = random.randrange(6)
    if kind == 0:
        del data[at:]
    elif kind == 1:
        other = random.randrange(len(data))
        piece = data[other : other + random.choice((8, 16, 100, PAGE_BYTES))]
        data[at : at + len(piece)] = piece[: len(data) - at]
    elif kind == 2:
        piece = bytearray(random.randbytes(random.choice((1, 2, 4, 8))))
        data[at : at + len(piece)] = piece[: max(0, len(data) - at)]
    elif at < len(data):
        data[at] ^= 1 << random.randrange(8)


def _check_bucket_contents(image: DBSnapshotReader, bucket: bytes, size_max: int) -> None:
    previous, size = b"", 0
    for key, value in image.pairs(bucket):
        assert previous < key, f"in the bucket {bucket!r} {key!r} follows {previous!r}"
        assert len(key) <= KEY_BYTES_MAX, "a key is too long"
        size += len(key) + len(value)
        previous = key
    assert size <= size_max, f"the bucket {bucket!r} has {size} bytes in a file of {size_max}"
