"""
Pauses the threads of network clients while the process forks.

A child inherits every lock that another thread holds, such as one of OpenSSL's or that of a module which is
being imported, and hangs when it needs that lock.  Between two callbacks, a reactor's thread holds none.
"""

# Its fork hook takes a lock that a callback may need.  A hook that is registered later runs earlier.
import logging  # noqa: F401
import os
from _thread import LockType, allocate_lock, get_ident  # the names, which gevent may replace later
from collections.abc import Callable
from functools import partial

PAUSE_SECONDS_MAX = 2.0
"""
Limits each side's wait, because a callback may need a lock that the forking thread holds.

The longest callback is that of a first TLS connection, which takes well under a second.
"""

type Submit = Callable[[Callable[[], object]], bool]
"""Calls a function in a reactor's thread.  Returns false if the caller cannot wait for that thread."""

pausable_threads: set[Submit] = set()
_resume_locks_by_forking_thread: dict[int, list[LockType]] = {}
"""A thread has several locks if a signal handler forks during that thread's pause."""


def _held_lock() -> LockType:
    lock = allocate_lock()
    lock.acquire()
    return lock


def _stay_paused(paused: LockType, resume: LockType) -> None:
    paused.release()
    if resume.acquire(timeout=PAUSE_SECONDS_MAX):
        resume.release()  # for the other clients' threads


def _pause_threads() -> None:
    resume = _held_lock()
    locks = _resume_locks_by_forking_thread.setdefault(get_ident(), [])
    locks.append(resume)
    if len(locks) > 1:  # A thread that is paused already could not respond.
        return
    # In one order, so that two forking threads do not wait for each other.
    for submit in sorted(pausable_threads, key=hash):
        paused = _held_lock()
        if submit(partial(_stay_paused, paused, resume)):
            paused.acquire(timeout=PAUSE_SECONDS_MAX)


def _resume_threads() -> None:
    if locks := _resume_locks_by_forking_thread.get(get_ident()):  # Ctrl-C may have interrupted the pause.
        locks.pop().release()


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(
        before=_pause_threads,
        after_in_parent=_resume_threads,
        after_in_child=_resume_locks_by_forking_thread.clear,
    )
