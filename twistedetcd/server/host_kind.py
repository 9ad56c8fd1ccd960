"""The kinds of program that run a member."""

from enum import Enum, auto


class HostKind(Enum):
    """What else runs in a member's process, and what starts and stops the member."""

    EMBEDDED = auto()
    """An application shares the process and its reactor, as with ``EtcdService`` and ``serve``."""
    STANDALONE = auto()
    """The process only runs the member, as with ``twistd etcd``."""
    COMMAND = auto()
    """The process only runs the member, for as long as a command runs, as with ``twistedetcd run``."""
