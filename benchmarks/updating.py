"""
A load generator that updates pods as Kubernetes does, and watches them meanwhile; see `pods`.

Jobs are read as in `benchmarks.generator`: ``message`` creates the watch, and ``streams`` is
the number of pods, each with one update in flight. An update counts as successful once it is applied and its
event has arrived.
"""

from __future__ import annotations

import selectors
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from benchmarks.blocking import Client, Stream
from benchmarks.generator import Job, Tally, serve
from benchmarks.inbox import ServerFaultError
from benchmarks.pods import Pod
from twistedetcd.pb.rpc_pb2 import WatchResponse

WATCH = b"/etcdserverpb.Watch/Watch"
SECONDS_MAX = 10.0  # inactivity timeout


class Events:
    """
    A validator of watch events that expects one pod update per revision.

    Args:
        revision: The revision before the first event.

    Attributes:
        seen: Number of events received.
        right: Number of events with the expected revision and ``prev_kv``.
    """

    def __init__(self, revision: int) -> None:
        self._revision = revision
        self.seen = self.right = 0

    def take(self, response: bytes) -> None:
        """Count and validate the events in a serialized WatchResponse."""
        for event in WatchResponse.FromString(response).events:
            now = event.kv
            self.seen += 1
            self.right += (
                now.mod_revision == self._revision + self.seen and event.prev_kv.version == now.version - 1
            )


def run(writer: Client, path: bytes, pods: Sequence[Pod], watch: Stream, events: Events, count: int) -> Tally:
    """Send ``count`` updates and wait for their events, stopping early if the server times out."""
    answered = succeeded = data_bytes = 0
    idle = list(pods)
    began, cpu_began = time.perf_counter(), time.process_time()
    with selectors.DefaultSelector() as selector:
        selector.register(writer, selectors.EVENT_READ)
        selector.register(watch, selectors.EVENT_READ)
        waiting: dict[int, Pod] = {}
        while answered < count or events.seen < succeeded:
            if batch := idle[: count - answered - len(waiting)]:
                ids = writer.begin_each(path, [pod.update() for pod in batch])
                waiting.update(zip(ids, batch, strict=True))
                idle = idle[len(batch) :]
            ready = selector.select(SECONDS_MAX)
            if not ready:
                break
            for key, _ in ready:
                if key.fileobj is watch:
                    for response in watch.receive():
                        events.take(response)
                    continue
                for answer in writer.answers():
                    pod = waiting.pop(answer.stream_id)
                    answered += 1
                    data_bytes += len(answer.body)
                    succeeded += answer.ok and pod.take(bytes(answer.body[5:]))
                    idle.append(pod)
    seconds, cpu_seconds = time.perf_counter() - began, time.process_time() - cpu_began
    return Tally(seconds, cpu_seconds, min(succeeded, events.right), data_bytes)


def prepare(job: Job) -> Callable[[], Tally]:
    """Read the pods' revisions, create the watch, and return the function that runs the job."""
    path, pods = job.path.encode(), [Pod(number) for number in range(job.streams)]
    writer, watcher = Client(job.port), Client(job.port)
    for pod in pods:
        # No key has this revision, so the transaction reads the pod.
        pod.revision = -1
        pod.take(writer.call(path, pod.update()))
    watch = watcher.stream(WATCH, bytes.fromhex(job.message), lasts=True)
    created = WatchResponse.FromString(next(iter(watch)))
    if not created.created or created.canceled:
        raise ServerFaultError("the server refused a watch")
    events = Events(created.header.revision)

    def make_load() -> Tally:
        with closing(writer), closing(watcher):
            return run(writer, path, pods, watch, events, job.requests)

    return make_load


if __name__ == "__main__":
    serve(prepare)
