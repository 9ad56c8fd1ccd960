"""``python -m twistedetcd.testing.roles``: print the table of Raft message handlers."""

from twistedetcd.raft.describe import message_type_name
from twistedetcd.raft.roles import MESSAGE_HANDLERS_BY_ROLE, MessageHandler
from twistedetcd.raft.types import MessageType, Role

__all__ = ["table", "unheard"]

_RAFT_ROLE_COLUMNS = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER)


def table() -> str:
    """Return a Markdown table of Raft message handlers, with a row per message type and a column per role."""
    headings = ["Message", *(role.name.replace("_", "-").capitalize() for role in _RAFT_ROLE_COLUMNS)]
    rows = [headings, ["---"] * len(headings)]
    for kind in MessageType:
        handlers = [MESSAGE_HANDLERS_BY_ROLE[role].get(kind) for role in _RAFT_ROLE_COLUMNS]
        if any(handlers):
            rows.append([message_type_name(kind), *map(_format_handler_name, handlers)])
    return "".join("| " + " | ".join(row) + " |\n" for row in rows)


def unheard() -> list[str]:
    """Return the names of the Raft message types that no role handles; they go to the storage threads."""
    return [
        message_type_name(kind)
        for kind in MessageType
        if not any(kind in handlers for handlers in MESSAGE_HANDLERS_BY_ROLE.values())
    ]


def _format_handler_name(handler: MessageHandler | None) -> str:
    """Format a handler as ``module.function``, starred if it ignores senders outside the configuration."""
    if handler is None:
        return ""
    module = handler.__module__.rpartition(".")[2]
    return f"`{module}.{handler.__name__}`" + (" *" if hasattr(handler, "__wrapped__") else "")


if __name__ == "__main__":
    print(table(), end="")
