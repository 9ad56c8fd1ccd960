"""
Finds out, without a login, which endpoints respond and have a leader.

gRPC's health service is open to every caller, here as in etcd, and a member without a leader refuses any
stream that requires one.
"""

from enum import StrEnum, auto
from typing import NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.errors import EtcdError, NoLeaderError, NotSupportedForLearnerError
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.health_pb2 import HealthCheckRequest
from twistedetcd.util.waiters import timeout_error

HEALTH_WATCH_PATH = "/grpc.health.v1.Health/Watch"
_NO_CREDENTIALS = {"user": "", "password": "", "auth-jwt-token": ""}


class Status(StrEnum):
    """What an endpoint shows to an anonymous caller."""

    HAS_LEADER = auto()
    NO_LEADER = auto()
    LEARNER = auto()
    SILENT = auto()


class Probe(NamedTuple):
    """The status of one endpoint, with a sentence for the operator."""

    endpoint: str
    status: Status
    message: str


async def probe_endpoints(ctl: Invocation) -> list[Probe]:
    """Probe all endpoints at once."""
    settings = {**ctl.global_flag_values, **_NO_CREDENTIALS}
    channels = {
        endpoint: ctl.runtime.connect(settings, [endpoint], requires_leader=True)
        for endpoint in await ctl.endpoints()
    }
    return await gatherResults(
        [Deferred.fromCoroutine(_probe(ctl, *item)) for item in channels.items()], consumeErrors=True
    )


async def _probe(ctl: Invocation, endpoint: str, channel: IChannel) -> Probe:
    responded: Deferred[object] = Deferred()

    def finish(result: object) -> None:
        if not responded.called:
            responded.callback(result)  # A failure runs the errbacks.

    call = channel.open(HEALTH_WATCH_PATH, finish)
    call.ended.addBoth(finish)
    call.send(HealthCheckRequest())
    # The channel's own timeout names the cause, but does not cover a member that hangs after connecting.
    seconds = ctl.global_flag_values["command-timeout"] + 1
    try:
        await responded.addTimeout(seconds, ctl.runtime.reactor, timeout_error(EtcdError, "no response"))
    except NoLeaderError:
        return Probe(endpoint, Status.NO_LEADER, "It responds, but has no leader.")
    except NotSupportedForLearnerError:
        return Probe(endpoint, Status.LEARNER, "It responds, but does not vote.")
    except EtcdError as error:
        return Probe(endpoint, Status.SILENT, f"{error.message}. Start the member, or check the network.")
    finally:
        call.ended.cancel()
    return Probe(endpoint, Status.HAS_LEADER, "It responds, and has a leader.")
