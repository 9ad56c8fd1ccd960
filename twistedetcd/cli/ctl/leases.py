"""The ``lease`` commands: grant, revoke, timetolive, list and keep-alive."""

from __future__ import annotations

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import BAD_CONNECTION, CommandError, bad_arguments
from twistedetcd.cli.flags import SWITCH, Flag
from twistedetcd.cli.numbers import parse_int
from twistedetcd.errors import Code, EtcdError, LeaseNotFoundError
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
)

RETRY_SECONDS = 0.5


def _one(ctl: Invocation, missing: str) -> str:
    """Return the command's only argument, or fail with the message ``missing``."""
    if len(ctl.words) != 1:
        raise bad_arguments(missing)
    return ctl.words[0]


def _lease(word: str) -> int:
    try:
        return parse_int(word, 16)
    except ValueError as error:
        raise bad_arguments(f"bad lease ID arg ({error}), expecting ID in Hex") from error


async def _grant(ctl: Invocation) -> None:
    word = _one(ctl, "lease grant command needs TTL argument")
    try:
        ttl = parse_int(word)
    except ValueError as error:
        raise bad_arguments(f"bad TTL ({error})") from error
    answer = await ctl.call("Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl), says="failed to grant lease ({})")
    ctl.display.show(answer, f"lease {answer.ID:016x} granted with TTL({answer.TTL}s)")


async def _revoke(ctl: Invocation) -> None:
    lease = _lease(_one(ctl, "lease revoke command needs 1 argument"))
    request = LeaseRevokeRequest(ID=lease)
    answer = await ctl.call("Lease/LeaseRevoke", request, says="failed to revoke lease ({})")
    ctl.display.show(answer, f"lease {lease:016x} revoked")


async def _time_to_live(ctl: Invocation) -> None:
    lease = _lease(_one(ctl, "lease timetolive command needs lease ID as argument"))
    keys = ctl.flags["keys"]
    request = LeaseTimeToLiveRequest(ID=lease, keys=keys)
    answer = await ctl.call("Lease/LeaseTimeToLive", request, BAD_CONNECTION)
    if answer.grantedTTL == 0 and answer.TTL == -1:
        line = f"lease {answer.ID:016x} already expired"
    else:
        line = f"lease {answer.ID:016x} granted with TTL({answer.grantedTTL}s), remaining({answer.TTL}s)"
        line += f", attached keys([{' '.join(map(text, answer.keys))}])" if keys else ""
    ctl.display.show(answer, line)


async def _list(ctl: Invocation) -> None:
    answer = await ctl.call("Lease/LeaseLeases", LeaseLeasesRequest(), BAD_CONNECTION)
    ids = (f"{lease.ID:016x}" for lease in answer.leases)
    ctl.display.show(answer, [f"found {len(answer.leases)} leases", *ids])


async def _renewed(ctl: Invocation, lease: int) -> LeaseKeepAliveResponse:
    """
    Renew a lease once and return the response.

    Raises:
        EtcdError: The keep-alive call failed.
    """
    answers: list[LeaseKeepAliveResponse] = []
    call = (await ctl.channel()).open("/etcdserverpb.Lease/LeaseKeepAlive", answers.append)
    call.send(LeaseKeepAliveRequest(ID=lease))
    await call.ended
    if not answers:
        raise EtcdError.told(Code.UNAVAILABLE, "the keep-alive stream ended without a response")
    return answers[0]


async def _keep_alive(ctl: Invocation) -> None:
    lease = _lease(_one(ctl, "lease keep-alive command needs lease ID as argument"))
    clock = ctl.outside.reactor
    until = clock.seconds() + ctl.settings["command-timeout"]
    while True:
        asked = clock.seconds()
        try:
            answer = await _renewed(ctl, lease)
        except EtcdError as error:
            if error.code is not Code.UNAVAILABLE or asked >= until:
                raise ctl.failed(error, BAD_CONNECTION) from error
            await ctl.pause(RETRY_SECONDS)
            continue
        if answer.TTL <= 0:
            break
        ctl.display.show(answer, f"lease {answer.ID:016x} keepalived with TTL({answer.TTL})")
        if ctl.flags["once"]:
            return
        until = asked + answer.TTL
        await ctl.pause(answer.TTL / 3)
    if ctl.flags["once"]:
        raise CommandError(LeaseNotFoundError.message, BAD_CONNECTION)
    if ctl.display.form == "simple":
        ctl.output.lines([f"lease {lease:016x} expired or revoked."])


COMMANDS = (
    Command("lease", "<subcommand>", "Manage leases, which delete their keys on expiry"),
    Command("lease grant", "<ttl>", "Create a lease with a TTL in seconds", _grant, example="lease grant 60"),
    Command(
        "lease revoke",
        "<lease-id>",
        "Delete a lease and its attached keys",
        _revoke,
        example="lease revoke 5c1e9a07b3d2f804",
    ),
    Command(
        "lease timetolive",
        "<lease-id>",
        "Show a lease's granted and remaining TTL",
        _time_to_live,
        (Flag("keys", SWITCH, "false", "Also list the keys that will expire with the lease"),),
        example="lease timetolive 5c1e9a07b3d2f804 --keys",
    ),
    Command("lease list", "", "Show the ID of every lease", _list, example="lease list"),
    Command(
        "lease keep-alive",
        "<lease-id>",
        "Renew a lease until interrupted",
        _keep_alive,
        (Flag("once", SWITCH, "false", "Renew the lease once, then exit"),),
        example="lease keep-alive 5c1e9a07b3d2f804",
    ),
)
