"""How blocking code waits for the reactor's thread."""

from __future__ import annotations

import threading
from functools import partial
from typing import TypeVar

from twisted.internet.defer import succeed

from twistedetcd.bridge.session import ClientSession
from twistedetcd.bridge.thread import ReactorJob
from twistedetcd.errors import CallTimeoutError

T = TypeVar("T")


def wait_for_reactor_job(job: ReactorJob[T], timeout: float | None = None) -> T:
    """Block on a call in the reactor's thread, and cancel it if the wait is interrupted or times out."""
    done = threading.Lock()
    done.acquire()
    try:
        job.start(done.release)
        if timeout is not None and timeout <= 0:  # jobs start in order, so this one gets its chance first
            wait_for_reactor_job(ReactorJob(job.thread, partial(succeed, None)))
        if not done.acquire(timeout=-1 if timeout is None else max(timeout, 0)):
            raise CallTimeoutError(f"waiting for etcd timed out after {timeout:g} s")
    except BaseException:
        job.cancel()
        raise
    return job.result()


def close_session(session: ClientSession) -> None:
    """Close a client, and stop its thread unless an embedded member shares it."""
    thread, client, owns_reactor_thread = session
    if owns_reactor_thread:
        thread.stop(client.close)
        thread.join()
    elif not client.channel.closed:
        wait_for_reactor_job(ReactorJob(thread, client.close))
