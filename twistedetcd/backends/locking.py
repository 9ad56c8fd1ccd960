"""Locks that backends use between processes and between threads."""

from threading import Lock

from twistedetcd.files.locks import lock_database as locked

__all__ = ["LOCK_FILE", "FairLock", "locked"]

LOCK_FILE = "db.lock"


class FairLock:
    """
    A mutex that a thread cannot take again ahead of another thread that is already waiting.

    With a plain lock, a writer that locks once per record would starve readers for a whole batch.
    """

    def __init__(self) -> None:
        self._next_waiter_lock = Lock()
        self._owner_lock = Lock()

    def __enter__(self) -> None:
        # A waiter holds this lock, so a thread that has just released the mutex must queue behind the waiter.
        with self._next_waiter_lock:
            self._owner_lock.acquire()

    def __exit__(self, *exception: object) -> None:
        self._owner_lock.release()
