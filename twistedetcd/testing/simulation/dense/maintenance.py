"""A client that keeps writing, changing users and starting maintenance jobs, on every member."""

from collections.abc import Callable
from functools import partial
from itertools import cycle
from random import Random

from google.protobuf.message import Message

from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission, UserAddOptions
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.requests import RequestGenerator

MEAN_PAUSES_SECONDS = (0.07, 0.2, 3.0)
"""Each kind of request picks one for each phase. A job that always runs can hide the races of the others."""
PHASE_SECONDS = 2.5
MEAN_WRITE_PAUSE_SECONDS = 0.04
"""These writes give each compaction something to delete, and each commit a successor."""
TIMEOUTS_SECONDS = (0.02, 0.2, 5.0, 5.0)
"""The short ones abandon a job in the middle."""
GUEST = "guest"
"""The name of a user and of a role that no client depends on."""
AUTH_CHANGES = (
    pb.AuthUserAddRequest(name=GUEST, options=UserAddOptions(no_password=True)),
    pb.AuthRoleAddRequest(name=GUEST),
    pb.AuthRoleGrantPermissionRequest(name=GUEST, perm=Permission(key=b"guest")),
    pb.AuthUserGrantRoleRequest(user=GUEST, role=GUEST),
    pb.AuthRoleDeleteRequest(role=GUEST),
    pb.AuthUserDeleteRequest(name=GUEST),
)
MEAN_AUTH_PAUSE_SECONDS = 0.4
"""A seed of 15 seconds then sends `AUTH_CHANGES` about six times."""


def maintenance_requests(random: Random, get_revision: Callable[[], int]) -> list[Callable[[], Message]]:
    """Return a factory for each kind of request that starts a job."""
    return [
        lambda: pb.CompactionRequest(revision=get_revision(), physical=random.random() < 0.3),
        pb.DefragmentRequest,
        pb.SnapshotRequest,
        pb.HashKVRequest,
        pb.HashRequest,
    ]


class MaintenanceClient:
    """Sends each kind of request at its own random rate, without waiting for the responses."""

    def __init__(self, cluster: Cluster, caller: Caller) -> None:
        self._cluster = cluster
        self._caller = caller
        self._random = cluster.world.random("maintenance")
        self._is_running = False

    def start(self) -> None:
        """Send requests until `stop`."""
        self._is_running = True
        self._repeat(RequestGenerator(self._random, self._caller.name).put, lambda: MEAN_WRITE_PAUSE_SECONDS)
        auth_changes = cycle(AUTH_CHANGES)
        self._repeat(lambda: next(auth_changes), lambda: MEAN_AUTH_PAUSE_SECONDS)
        kinds = maintenance_requests(self._random, lambda: self._cluster.chronicle.revision)
        for number, create_request in enumerate(kinds):
            self._repeat(create_request, partial(self._get_mean_pause_seconds, number))

    def stop(self) -> None:
        """Send no more requests."""
        self._is_running = False

    def _get_mean_pause_seconds(self, kind_number: int) -> float:
        world = self._cluster.world
        phase = world.clock.seconds() // PHASE_SECONDS
        return world.random(f"pause of request {kind_number} in phase {phase}").choice(MEAN_PAUSES_SECONDS)

    def _repeat(self, create_request: Callable[[], Message], get_mean_seconds: Callable[[], float]) -> None:
        if not self._is_running:
            return
        machine = self._random.choice(self._cluster.machines)
        self._caller.ask(machine, create_request(), self._random.choice(TIMEOUTS_SECONDS))
        seconds = min(PHASE_SECONDS, self._random.expovariate(1 / get_mean_seconds()))
        self._cluster.world.clock.callLater(seconds, self._repeat, create_request, get_mean_seconds)
