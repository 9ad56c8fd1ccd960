"""A process to trace with ``strace``: it writes batches to a backend, and prints each batch's number."""

import os
import sys
from contextlib import closing
from importlib import import_module
from itertools import chain
from random import Random
from typing import Any

from twistedetcd.errors import BackendError, DataDamagedError
from twistedetcd.interfaces import Batch, IBackendFactory

BUCKET = b"key"
BATCHES = 40
FEW_BATCHES = 5
LOG_FILE_BYTES = 256 << 10
FAILED_STATUS = 3
DAMAGED_STATUS = 4
OPENED = "opened"


def factory_named(name: str) -> IBackendFactory:
    """The factory at ``MODULE:CLASS``."""
    module, _, kind = name.partition(":")
    found: Any = getattr(import_module(module), kind)
    return IBackendFactory(found())


def batches() -> list[Batch]:
    """Return a fixed sequence of batches with puts of all sizes, overwrites and deletions."""
    random = Random(1)
    found: list[Batch] = []
    for number in range(BATCHES):
        pairs: dict[bytes, bytes | None] = {b"last": b"%d" % number}
        for _ in range(random.randrange(1, 60)):
            key = b"%04d" % random.randrange(300)
            pairs[key] = None if random.random() < 0.2 else random.randbytes(random.choice((9, 300, 9000)))
        found.append({BUCKET: pairs})
    return found


def few_batches() -> list[Batch]:
    """Return the start of `batches`, which fills two of Berkeley DB's shortened log files."""
    return batches()[:FEW_BATCHES]


def compaction_batches() -> list[Batch]:
    """Return a batch that writes a history and schedules its compaction, and the batch of each slice."""
    from tests.mvcc.stores import Stack, write_random_history  # The other workloads start faster without it.

    stack = Stack(compaction_batch=8)
    write_random_history(stack, Random(1), 60, value_bytes=300)
    work = stack.store.compact(stack.store.revision)
    found: list[Batch] = []
    for _ in chain([None], work, [None]):
        stack.seal()
        if stack.sealed is not None:
            found.append(stack.sealed)
        stack.commit()
    return found


def main() -> None:
    """
    Write to a backend in a directory the batches of a function, all named on the command line.

    Like a member, it closes the backend after an error too.
    """
    factory = factory_named(sys.argv[1])
    workload = globals()[sys.argv[3]]()
    if factory.name == "berkeleydb":
        sys.modules[factory.__module__].TRANSACTION_LOG_FILE_BYTES = LOG_FILE_BYTES
    try:
        with closing(factory.open(sys.argv[2])) as backend:
            os.write(1, f"{OPENED}\n".encode())
            for number, batch in enumerate(workload, 1):
                backend.write(batch)
                os.write(1, f"{number}\n".encode())
    except (BackendError, OSError) as error:
        print(error, file=sys.stderr)
        sys.exit(DAMAGED_STATUS if isinstance(error, DataDamagedError) else FAILED_STATUS)


if __name__ == "__main__":
    main()
