"""The ``role`` commands, which manage roles and their key permissions."""

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, Flag
from twistedetcd.client.txn import prefix, range_of
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.pb.auth_pb2 import Permission

OPEN_RANGE_END = b"\0"
_PERMISSION_TYPES = {"READ": Permission.READ, "WRITE": Permission.WRITE, "READWRITE": Permission.READWRITE}


async def _add_role(ctl: Invocation) -> None:
    [role] = ctl.require_arguments(1, "role add command requires role name as its argument")
    response = await ctl.call("Auth/RoleAdd", rpc.AuthRoleAddRequest(name=role))
    ctl.display.print_response(response, f"Role {role} created")


async def _delete_role(ctl: Invocation) -> None:
    [role] = ctl.require_arguments(1, "role delete command requires role name as its argument")
    response = await ctl.call("Auth/RoleDelete", rpc.AuthRoleDeleteRequest(role=role))
    ctl.display.print_response(response, f"Role {role} deleted")


async def _show_role(ctl: Invocation) -> None:
    [role] = ctl.require_arguments(1, "role get command requires role name as its argument")
    response = await ctl.call("Auth/RoleGet", rpc.AuthRoleGetRequest(role=role))
    ctl.display.print_response(response, role_permission_lines(role, response))


def role_permission_lines(role: str, response: Any) -> Iterator[str]:
    """Yield the ``simple`` output for a role and its permissions."""
    yield f"Role {role}"
    permissions = list(response.perm)
    if role == "root" and not permissions:
        permissions = [Permission(permType=Permission.READWRITE, range_end=OPEN_RANGE_END)]
    for title, kind in (("Read", Permission.READ), ("Write", Permission.WRITE)):
        yield f"KV {title}:"
        for permission in permissions:
            if permission.permType in (kind, Permission.READWRITE):
                yield f"\t{_format_key_range(permission)}"


def _format_key_range(permission: Any) -> str:
    key, end = text(permission.key), text(permission.range_end)
    if not end:
        return key
    description = f"[{key}, <open ended>" if permission.range_end == OPEN_RANGE_END else f"[{key}, {end})"
    is_prefix = key and range_of(*prefix(permission.key))["range_end"] == permission.range_end
    return f"{description} (prefix {key})" if is_prefix else description


async def _list_roles(ctl: Invocation) -> None:
    ctl.require_arguments(0, "role list command requires no arguments")
    response = await ctl.call("Auth/RoleList", rpc.AuthRoleListRequest())
    ctl.display.print_response(response, response.roles)


def _parse_key_range(words: Sequence[str], flags: Mapping[str, Any]) -> dict[str, bytes]:
    """Return the key range selected by the arguments, ``--prefix`` and ``--from-key``."""
    is_prefix, is_open = flags["prefix"], flags["from-key"]
    key = os.fsencode(words[0])
    if is_prefix and is_open and (not key or len(words) == 1):
        raise bad_arguments_error("--from-key and --prefix flags are mutually exclusive")
    if not key:
        # An empty key means all keys with either flag, and otherwise the single key "\0".
        return (
            {"key": OPEN_RANGE_END, "range_end": OPEN_RANGE_END}
            if is_prefix or is_open
            else {"key": OPEN_RANGE_END}
        )
    if len(words) > 1:
        for name in ("prefix", "from-key"):
            if flags[name]:
                raise bad_arguments_error(f"unexpected endkey argument with --{name} flag")
        return {"key": key, "range_end": os.fsencode(words[1])}
    if is_prefix:
        return range_of(*prefix(key))
    return range_of(key, b"") if is_open else {"key": key}


async def _grant_permission(ctl: Invocation) -> None:
    if len(ctl.positionals) < 3:
        raise bad_arguments_error(
            "role grant command requires role name, permission type, and key [endkey] as its argument"
        )
    role, kind, *words = ctl.positionals
    if kind.upper() not in _PERMISSION_TYPES:
        raise bad_arguments_error(f"invalid permission type: {kind}")
    permission = Permission(permType=_PERMISSION_TYPES[kind.upper()], **_parse_key_range(words, ctl.flags))
    request = rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    ctl.display.print_response(await ctl.call("Auth/RoleGrantPermission", request), f"Role {role} updated")


async def _revoke_permission(ctl: Invocation) -> None:
    if len(ctl.positionals) < 2:
        raise bad_arguments_error(
            "role revoke-permission command requires role name and key [endkey] as its argument"
        )
    role, *words = ctl.positionals
    keys = _parse_key_range(words, ctl.flags)
    response = await ctl.call(
        "Auth/RoleRevokePermission", rpc.AuthRoleRevokePermissionRequest(role=role, **keys)
    )
    end = keys.get("range_end", b"")
    if not end:
        description = f"key {words[0]}"
    else:
        description = f"range [{words[0]}, {'<open ended>' if end == OPEN_RANGE_END else f'{text(end)})'}"
    ctl.display.print_response(response, f"Permission of {description} is revoked from role {role}")


_KEY_RANGE_FLAGS = (
    Flag("from-key", SWITCH_TYPE, "false", "The permission covers <key> and every key that sorts after it"),
    Flag("prefix", SWITCH_TYPE, "false", "The permission covers every key that starts with <key>"),
)
COMMANDS = (
    Command("role", "<subcommand>", "Manage roles and their key permissions"),
    Command("role add", "<role>", "Create a role with no permissions", _add_role, example="role add worker"),
    Command(
        "role delete",
        "<role>",
        "Remove a role and revoke it from all users",
        _delete_role,
        example="role delete worker",
    ),
    Command(
        "role get", "<role>", "Show the keys a role can read and write", _show_role, example="role get worker"
    ),
    Command("role list", "", "Show the name of every role", _list_roles, example="role list"),
    Command(
        "role grant-permission",
        "<role> <read|write|readwrite> <key> [range-end]",
        "Allow a role to access a key, a prefix or a key range",
        _grant_permission,
        _KEY_RANGE_FLAGS,
        example="role grant-permission worker readwrite jobs/ --prefix",
    ),
    Command(
        "role revoke-permission",
        "<role> <key> [range-end]",
        "Withdraw one of a role's permissions",
        _revoke_permission,
        _KEY_RANGE_FLAGS,
        example="role revoke-permission worker jobs/ --prefix",
    ),
)
