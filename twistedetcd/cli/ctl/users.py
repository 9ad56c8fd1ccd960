"""The ``user`` and ``auth`` commands, which manage accounts and authentication."""

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keyboard import ask_new_password, read_word_from_stdin
from twistedetcd.cli.ctl.roles import role_permission_lines
from twistedetcd.cli.errors import CommandError, bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, Flag
from twistedetcd.errors import RootRoleNotExistError
from twistedetcd.pb import rpc_pb2 as rpc


async def _add_user(ctl: Invocation) -> None:
    [name] = ctl.require_arguments(1, "user add command requires user name as its argument")
    password, flags = "", ctl.flags
    if not flags["no-password"]:
        password = flags["new-user-password"]
        if not password:
            name, colon, password = name.partition(":")
            if colon and not name:
                raise bad_arguments_error("empty user name is not allowed")
            if not colon:
                password = (
                    ask_new_password(name, ctl.output) if flags["interactive"] else read_word_from_stdin()
                )
    request = rpc.AuthUserAddRequest(
        name=name, password=password, options={"no_password": flags["no-password"]}
    )
    response = await ctl.call("Auth/UserAdd", request)
    ctl.display.print_response(response, f"User {name} created")


async def _delete_user(ctl: Invocation) -> None:
    [name] = ctl.require_arguments(1, "user delete command requires user name as its argument")
    response = await ctl.call("Auth/UserDelete", rpc.AuthUserDeleteRequest(name=name))
    ctl.display.print_response(response, f"User {name} deleted")


async def _show_user(ctl: Invocation) -> None:
    [name] = ctl.require_arguments(1, "user get command requires user name as its argument")
    response = await ctl.call("Auth/UserGet", rpc.AuthUserGetRequest(name=name))
    if not ctl.flags["detail"]:
        ctl.display.print_response(response, [f"User: {name}", " ".join(["Roles:", *response.roles])])
        return
    ctl.output.write_lines([f"User: {name}"])
    for role in response.roles:
        ctl.output.write_lines([""])
        details = await ctl.call("Auth/RoleGet", rpc.AuthRoleGetRequest(role=role))
        ctl.display.print_response(details, role_permission_lines(role, details))


async def _list_users(ctl: Invocation) -> None:
    ctl.require_arguments(0, "user list command requires no arguments")
    response = await ctl.call("Auth/UserList", rpc.AuthUserListRequest())
    ctl.display.print_response(response, response.users)


async def _change_password(ctl: Invocation) -> None:
    [name] = ctl.require_arguments(1, "user passwd command requires user name as its argument")
    password = ask_new_password(name, ctl.output) if ctl.flags["interactive"] else read_word_from_stdin()
    request = rpc.AuthUserChangePasswordRequest(name=name, password=password)
    ctl.display.print_response(await ctl.call("Auth/UserChangePassword", request), "Password updated")


async def _grant_role(ctl: Invocation) -> None:
    error_message = "user grant command requires user name and role name as its argument"
    name, role = ctl.require_arguments(2, error_message)
    response = await ctl.call("Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user=name, role=role))
    ctl.display.print_response(response, f"Role {role} is granted to user {name}")


async def _revoke_role(ctl: Invocation) -> None:
    error_message = "user revoke-role requires user name and role name as its argument"
    name, role = ctl.require_arguments(2, error_message)
    response = await ctl.call("Auth/UserRevokeRole", rpc.AuthUserRevokeRoleRequest(name=name, role=role))
    ctl.display.print_response(response, f"Role {role} is revoked from user {name}")


async def _enable_auth(ctl: Invocation) -> None:
    ctl.require_arguments(0, "auth enable command does not accept any arguments")
    try:
        await ctl.call("Auth/AuthEnable", rpc.AuthEnableRequest())
    except CommandError as error:
        if not isinstance(error.__cause__, RootRoleNotExistError):
            raise
        await ctl.call("Auth/RoleAdd", rpc.AuthRoleAddRequest(name="root"))
        await ctl.call("Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        await ctl.call("Auth/AuthEnable", rpc.AuthEnableRequest())
    ctl.output.write_lines(["Authentication Enabled"])


async def _disable_auth(ctl: Invocation) -> None:
    ctl.require_arguments(0, "auth disable command does not accept any arguments")
    await ctl.call("Auth/AuthDisable", rpc.AuthDisableRequest())
    ctl.output.write_lines(["Authentication Disabled"])


async def _show_auth_status(ctl: Invocation) -> None:
    ctl.require_arguments(0, "auth status command does not accept any arguments")
    response = await ctl.call("Auth/AuthStatus", rpc.AuthStatusRequest())
    enabled = "true" if response.enabled else "false"
    ctl.display.print_response(
        response, [f"Authentication Status: {enabled}", f"AuthRevision: {response.authRevision}"]
    )


_INTERACTIVE_FLAG = Flag(
    "interactive", SWITCH_TYPE, "true", "Prompt for the password; if false, read a word of stdin"
)
COMMANDS = (
    Command("auth", "<subcommand>", "Control whether clients must authenticate"),
    Command(
        "auth disable",
        "",
        "Give all clients full access without credentials",
        _disable_auth,
        example="auth disable --user=root",
    ),
    Command(
        "auth enable",
        "",
        "Require clients to authenticate",
        _enable_auth,
        description="Create the user root first.",
        example="auth enable",
    ),
    Command(
        "auth status", "", "Show whether clients must authenticate", _show_auth_status, example="auth status"
    ),
    Command("user", "<subcommand>", "Manage user accounts and their roles"),
    Command(
        "user add",
        "<user>[:<password>]",
        "Create a user account with no roles",
        _add_user,
        (
            _INTERACTIVE_FLAG,
            Flag("new-user-password", TEXT_TYPE, "", "Give the new user this password instead of prompting"),
            Flag(
                "no-password",
                SWITCH_TYPE,
                "false",
                "Disable password login; use a client certificate instead",
            ),
        ),
        example="user add alice",
    ),
    Command("user delete", "<user>", "Remove a user account", _delete_user, example="user delete alice"),
    Command(
        "user get",
        "<user>",
        "Show a user's roles",
        _show_user,
        (Flag("detail", SWITCH_TYPE, "false", "Also list the keys that each role can read and write"),),
        example="user get alice --detail",
    ),
    Command("user list", "", "Show the name of every user", _list_users, example="user list"),
    Command(
        "user passwd",
        "<user>",
        "Set a new password for a user",
        _change_password,
        (_INTERACTIVE_FLAG,),
        example="user passwd alice",
    ),
    Command(
        "user grant-role",
        "<user> <role>",
        "Give a user the permissions of a role",
        _grant_role,
        example="user grant-role alice worker",
    ),
    Command(
        "user revoke-role",
        "<user> <role>",
        "Withdraw one of a user's roles",
        _revoke_role,
        example="user revoke-role alice worker",
    ),
)
