"""Runs one drill after another on a simulated cluster with users and slow links."""

from collections import Counter
from collections.abc import Sequence
from itertools import cycle

from twisted.logger import globalLogPublisher

from twistedetcd.cluster.reconfig import PEER_CONNECTED_SECONDS_MIN
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.simulation.administrator import ROOT_USER
from twistedetcd.testing.simulation.caller import Caller, Record
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.cluster import Cluster, founding_configs
from twistedetcd.testing.simulation.divergence import DivergenceMonitor
from twistedetcd.testing.simulation.drills.disturbances import DISTURBANCES
from twistedetcd.testing.simulation.drills.drill import Drill, DrillError, Operator
from twistedetcd.testing.simulation.geography import GEOGRAPHIES, place_machines
from twistedetcd.testing.simulation.run import LogObserver, SimulationResult
from twistedetcd.testing.simulation.world import World

MEMBER_FLAGS = ("--bcrypt-cost=4",)
LINK = LinkFaults(bytes_per_second=150_000)
"""At this rate, the bursts of a drill take at least three seconds."""


def run_drills(
    seed: int,
    seconds: float,
    members: int = 3,
    names: Sequence[str] = tuple(DISTURBANCES),
    *,
    transcript: bool = False,
) -> SimulationResult:
    """Run the drills of the named disturbances in a random order, and begin none after ``seconds``."""
    world, counts = World(seed, transcript), Counter[str]()
    observer = LogObserver(world, counts)
    globalLogPublisher.addObserver(observer)
    try:
        operator = _start_cluster(world, members, counts)
        ends_at = world.clock.seconds() + seconds
        for number, name in enumerate(cycle(world.random("drills").sample(names, len(names)))):
            if world.clock.seconds() >= ends_at:
                break
            world.clock.advance(PEER_CONNECTED_SECONDS_MIN + 1.0)  # until the membership may change again
            counts.update(Drill(operator, number).run(name, DISTURBANCES[name]))
    except DrillError as error:
        world.problem("", str(error))
    finally:
        globalLogPublisher.removeObserver(observer)
    return SimulationResult(seed, world.problems, [], counts, world.transcript)


def _start_cluster(world: World, members: int, counts: Counter[str]) -> Operator:
    world.network.faults = LINK
    place_machines(world, world.random("geography").choice(list(GEOGRAPHIES.values())))
    cluster = Cluster(world, founding_configs(members, *MEMBER_FLAGS), MEMBER_FLAGS)
    world.on_assembled.append(lambda process: DivergenceMonitor(process, cluster, counts))
    caller = Caller(world, "operator", world.random("clients"), NetworkConditions(), Record())
    caller.user = ROOT_USER
    operator = Operator(cluster, caller)
    cluster.start()
    operator.wait_until(cluster.recovered, "the cluster to start")
    operator.ask(pb.AuthUserAddRequest(name=ROOT_USER, password=ROOT_USER))
    operator.ask(pb.AuthUserGrantRoleRequest(user=ROOT_USER, role=ROOT_USER))
    operator.ask(pb.AuthEnableRequest())
    operator.log_in()
    return operator
