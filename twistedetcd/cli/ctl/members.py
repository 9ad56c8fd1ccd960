"""The membership commands: ``member`` and ``move-leader``."""

from collections.abc import Sequence

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import ResponseTable
from twistedetcd.cli.ctl.fields import format_bool
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keys import CONSISTENCY_FLAG, is_serializable_consistency
from twistedetcd.cli.errors import CommandError, bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, Flag
from twistedetcd.cli.numbers import UINT64_RANGE, parse_int, quoted
from twistedetcd.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    MoveLeaderRequest,
    StatusRequest,
)

_MEMBER_TABLE_HEADERS = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")


async def _list_members(ctl: Invocation) -> None:
    request = MemberListRequest(linearizable=not is_serializable_consistency(ctl.flags["consistency"]))
    response = await ctl.call("Cluster/MemberList", request)
    rows = [
        (
            f"{member.ID:x}",
            "started" if member.name else "unstarted",
            member.name,
            ",".join(member.peerURLs),
            ",".join(member.clientURLs),
            format_bool(member.isLearner),
        )
        for member in response.members
    ]
    ctl.display.print_response(response, ResponseTable(_MEMBER_TABLE_HEADERS, rows))


def _parse_member_id(words: Sequence[str]) -> int:
    if len(words) != 1:
        raise bad_arguments_error("member ID is not provided")
    try:
        return parse_int(words[0], 16, UINT64_RANGE)
    except ValueError as error:
        raise bad_arguments_error(f"bad member ID arg ({error}), expecting ID in Hex") from error


def _parse_peer_urls(text: str) -> list[str]:
    """
    Validate and split the value of ``--peer-urls``.

    Raises:
        CommandError: The value is empty or contains an invalid URL.
    """
    if not text:
        raise bad_arguments_error("member peer urls not provided")
    from twistedetcd.config.kinds import parse_urls

    try:
        parse_urls(text)
    except ValueError as error:
        raise CommandError(str(error)) from error
    return text.split(",")


async def _add_member(ctl: Invocation) -> None:
    if not ctl.positionals:
        raise bad_arguments_error("member name not provided")
    if len(ctl.positionals) > 1:
        urls = (word for word in ctl.positionals if word.lower().startswith("http"))
        hints = (f", did you mean --peer-urls={url}" for url in urls)
        raise bad_arguments_error(f"too many arguments{''.join(hints)}")
    [name] = ctl.positionals
    text = ctl.flags["peer-urls"]
    request = MemberAddRequest(peerURLs=_parse_peer_urls(text), isLearner=ctl.flags["learner"])
    response = await ctl.call("Cluster/MemberAdd", request)
    added = response.member
    cluster = ",".join(
        f"{name if member.ID == added.ID else member.name}={url}"
        for member in response.members
        for url in member.peerURLs
    )
    kind = " as learner" if added.isLearner else ""
    ctl.display.print_response(
        response,
        [
            f"Member {added.ID:16x} added{kind} to cluster {response.header.cluster_id:16x}",
            "",
            f"ETCD_NAME={quoted(name)}",
            f"ETCD_INITIAL_CLUSTER={quoted(cluster)}",
            f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quoted(text)}",
            'ETCD_INITIAL_CLUSTER_STATE="existing"',
        ],
    )


async def _remove_member(ctl: Invocation) -> None:
    member = _parse_member_id(ctl.positionals)
    response = await ctl.call("Cluster/MemberRemove", MemberRemoveRequest(ID=member))
    ctl.display.print_response(
        response, f"Member {member:16x} removed from cluster {response.header.cluster_id:16x}"
    )


async def _update_member(ctl: Invocation) -> None:
    member = _parse_member_id(ctl.positionals)
    request = MemberUpdateRequest(ID=member, peerURLs=_parse_peer_urls(ctl.flags["peer-urls"]))
    response = await ctl.call("Cluster/MemberUpdate", request)
    ctl.display.print_response(
        response, f"Member {member:16x} updated in cluster {response.header.cluster_id:16x}"
    )


async def _promote_learner(ctl: Invocation) -> None:
    member = _parse_member_id(ctl.positionals)
    response = await ctl.call("Cluster/MemberPromote", MemberPromoteRequest(ID=member))
    ctl.display.print_response(
        response, f"Member {member:16x} promoted in cluster {response.header.cluster_id:16x}"
    )


async def _move_leader(ctl: Invocation) -> None:
    [word] = ctl.require_arguments(1, "move-leader command needs 1 argument")
    try:
        target = parse_int(word, 16, UINT64_RANGE)
    except ValueError as error:
        raise bad_arguments_error(str(error)) from error
    endpoints = await ctl.endpoints()
    seconds = ctl.global_flag_values["command-timeout"]
    for endpoint in endpoints:
        channel = ctl.runtime.connect(ctl.global_flag_values, [endpoint])
        status = await channel.call("/etcdserverpb.Maintenance/Status", StatusRequest(), seconds)
        if status.header.member_id != status.leader:
            continue
        request = MoveLeaderRequest(targetID=target)
        response = await channel.call("/etcdserverpb.Maintenance/MoveLeader", request, seconds)
        ctl.display.print_response(response, f"Leadership transferred from {status.leader:x} to {target:x}")
        return
    raise bad_arguments_error(f"no leader endpoint given at [{' '.join(endpoints)}]")


_PEER_URLS_FLAG = Flag(
    "peer-urls", TEXT_TYPE, "", "URLs at which peers reach the member, separated by commas"
)
COMMANDS = (
    Command("member", "<subcommand>", "Show or change the cluster membership"),
    Command(
        "member add",
        "<name>",
        "Register a new member and print the settings to start it with",
        _add_member,
        (Flag("learner", SWITCH_TYPE, "false", "Add the member as a non-voting learner"), _PEER_URLS_FLAG),
        example="member add m4 --peer-urls=http://10.0.0.4:2380 --learner",
    ),
    Command(
        "member remove",
        "<member-id>",
        "Take a member out of the cluster permanently",
        _remove_member,
        example="member remove 3b7f52c8d90e41a6",
    ),
    Command(
        "member update",
        "<member-id>",
        "Change a member's peer URLs",
        _update_member,
        (_PEER_URLS_FLAG,),
        example="member update 3b7f52c8d90e41a6 --peer-urls=http://10.0.0.5:2380",
    ),
    Command(
        "member list",
        "",
        "Show each member's ID, name and URLs",
        _list_members,
        (CONSISTENCY_FLAG,),
        "Prints one line per member: ID, status, name, peer URLs, client URLs, and whether it is a learner.",
        example="member list --write-out=table",
    ),
    Command(
        "member promote",
        "<member-id>",
        "Turn a learner that has caught up into a voting member",
        _promote_learner,
        example="member promote 3b7f52c8d90e41a6",
    ),
    Command(
        "move-leader",
        "<member-id>",
        "Make the given member the Raft leader",
        _move_leader,
        description="--endpoints must include the current leader.",
        example="move-leader 3b7f52c8d90e41a6",
    ),
)
