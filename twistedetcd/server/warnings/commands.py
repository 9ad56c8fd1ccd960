"""Formats the commands that warnings advise."""

import shlex
from collections.abc import Sequence


def format_member_command(client_urls: Sequence[str], arguments: str) -> str:
    """
    Return a ``twistedetcdctl`` command that reaches one member, whichever endpoints the shell has configured.

    It sets the environment variable, because ``--endpoints`` is an error while that variable is set.

    Args:
        client_urls: The URLs that the member advertises.  If there are none, the command has a placeholder.
        arguments: The rest of the command, quoted for a shell.
    """
    endpoint = client_urls[0] if client_urls else "URL_OF_THIS_MEMBER"
    return f"ETCDCTL_ENDPOINTS={shlex.quote(endpoint)} twistedetcdctl {arguments}"
