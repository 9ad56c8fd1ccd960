"""The ``lease`` commands: grant, revoke, timetolive, list and keep-alive."""

from twisted.internet.defer import TimeoutError as DeferredTimeoutError

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import EXIT_BAD_CONNECTION, CommandError, bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, Flag
from twistedetcd.cli.numbers import parse_int
from twistedetcd.client.lease import KEEPALIVE_TIMEOUT_SECONDS_MIN
from twistedetcd.errors import Code, EtcdError, LeaseNotFoundError
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
)

RENEWAL_RETRY_DELAY_SECONDS = 0.5


def _parse_lease_id(ctl: Invocation, usage_message: str) -> int:
    [word] = ctl.require_arguments(1, usage_message)
    try:
        return parse_int(word, 16)
    except ValueError as error:
        raise bad_arguments_error(f"bad lease ID arg ({error}), expecting ID in Hex") from error


async def _grant_lease(ctl: Invocation) -> None:
    [word] = ctl.require_arguments(1, "lease grant command needs TTL argument")
    try:
        ttl = parse_int(word)
    except ValueError as error:
        raise bad_arguments_error(f"bad TTL ({error})") from error
    response = await ctl.call(
        "Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl), error_template="failed to grant lease ({})"
    )
    ctl.display.print_response(response, f"lease {response.ID:016x} granted with TTL({response.TTL}s)")


async def _revoke_lease(ctl: Invocation) -> None:
    lease = _parse_lease_id(ctl, "lease revoke command needs 1 argument")
    request = LeaseRevokeRequest(ID=lease)
    response = await ctl.call("Lease/LeaseRevoke", request, error_template="failed to revoke lease ({})")
    ctl.display.print_response(response, f"lease {lease:016x} revoked")


async def _show_time_to_live(ctl: Invocation) -> None:
    lease = _parse_lease_id(ctl, "lease timetolive command needs lease ID as argument")
    keys = ctl.flags["keys"]
    request = LeaseTimeToLiveRequest(ID=lease, keys=keys)
    response = await ctl.call("Lease/LeaseTimeToLive", request, EXIT_BAD_CONNECTION)
    if response.grantedTTL == 0 and response.TTL == -1:
        line = f"lease {response.ID:016x} already expired"
    else:
        line = (
            f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
        )
        line += f", attached keys([{' '.join(map(text, response.keys))}])" if keys else ""
    ctl.display.print_response(response, line)


async def _list_leases(ctl: Invocation) -> None:
    response = await ctl.call("Lease/LeaseLeases", LeaseLeasesRequest(), EXIT_BAD_CONNECTION)
    ids = (f"{lease.ID:016x}" for lease in response.leases)
    ctl.display.print_response(response, [f"found {len(response.leases)} leases", *ids])


async def _renew_lease_once(
    ctl: Invocation, lease: int, timeout_seconds: float | None
) -> LeaseKeepAliveResponse | None:
    """
    Renew a lease once and return the response, or ``None`` if none arrives within the timeout.

    Raises:
        EtcdError: The keep-alive call failed.
    """
    responses: list[LeaseKeepAliveResponse] = []
    call = (await ctl.channel()).open("/etcdserverpb.Lease/LeaseKeepAlive", responses.append)
    call.send(LeaseKeepAliveRequest(ID=lease))
    if timeout_seconds is not None:
        call.ended.addTimeout(timeout_seconds, ctl.runtime.reactor)
    try:
        await call.ended
    except DeferredTimeoutError:
        return None
    if not responses:
        raise EtcdError.told(Code.UNAVAILABLE, "the keep-alive stream ended without a response")
    return responses[0]


async def _keep_lease_alive(ctl: Invocation) -> None:
    lease = _parse_lease_id(ctl, "lease keep-alive command needs lease ID as argument")
    clock = ctl.runtime.reactor
    deadline = clock.seconds() + ctl.global_flag_values["command-timeout"]
    timeout_seconds = None
    while True:
        sent_at = clock.seconds()
        try:
            response = await _renew_lease_once(ctl, lease, timeout_seconds if sent_at < deadline else None)
        except EtcdError as error:
            if error.code is not Code.UNAVAILABLE or sent_at >= deadline:
                raise ctl.to_command_error(error, EXIT_BAD_CONNECTION) from error
            await ctl.pause(RENEWAL_RETRY_DELAY_SECONDS)
            continue
        if response is None:
            continue
        if response.TTL <= 0:
            break
        ctl.display.print_response(response, f"lease {response.ID:016x} keepalived with TTL({response.TTL})")
        if ctl.flags["once"]:
            return
        deadline = sent_at + response.TTL
        # If a member's machine goes silent, this leaves time to ask another before the lease expires.
        timeout_seconds = max(KEEPALIVE_TIMEOUT_SECONDS_MIN, response.TTL / 4)
        await ctl.pause(response.TTL / 3)
    if ctl.flags["once"]:
        raise CommandError(LeaseNotFoundError.message, EXIT_BAD_CONNECTION)
    if ctl.display.output_format == "simple":
        ctl.output.write_lines([f"lease {lease:016x} expired or revoked."])


COMMANDS = (
    Command("lease", "<subcommand>", "Manage leases, which delete their keys on expiry"),
    Command(
        "lease grant", "<ttl>", "Create a lease with a TTL in seconds", _grant_lease, example="lease grant 60"
    ),
    Command(
        "lease revoke",
        "<lease-id>",
        "Delete a lease and its attached keys",
        _revoke_lease,
        example="lease revoke 5c1e9a07b3d2f804",
    ),
    Command(
        "lease timetolive",
        "<lease-id>",
        "Show a lease's granted and remaining TTL",
        _show_time_to_live,
        (Flag("keys", SWITCH_TYPE, "false", "Also list the keys that will expire with the lease"),),
        example="lease timetolive 5c1e9a07b3d2f804 --keys",
    ),
    Command("lease list", "", "Show the ID of every lease", _list_leases, example="lease list"),
    Command(
        "lease keep-alive",
        "<lease-id>",
        "Renew a lease until interrupted",
        _keep_lease_alive,
        (Flag("once", SWITCH_TYPE, "false", "Renew the lease once, then exit"),),
        example="lease keep-alive 5c1e9a07b3d2f804",
    ),
)
