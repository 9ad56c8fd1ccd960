"""The scenarios, phases and actions, and the records that a `Runner` exchanges with its worker process."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

WAIT_SECONDS_MAX = 60.0
"""Only a hang may reach it, however busy the machine is."""

_WHILE_CLOSING = ("stop", "stop cancel", "stop start", "stop cancel start")
ACTIONS_BY_PHASE: Mapping[str, Sequence[str]] = {
    # `startService` has been called.
    "start": (*_WHILE_CLOSING, "stop / cancel", "stop start stop", "start", "cancel-ready", "fail"),
    # The same, but another socket has the client port, so the start fails.
    "failing-start": ("stop", "stop cancel", "stop start"),
    # The member serves clients.
    "serve": (*_WHILE_CLOSING, "fail", "fail stop start"),
    # `stopService` has been called.
    "stop": ("cancel", "cancel start", "start", "start stop", "stop", "stop cancel", "fail", "fail start"),
    # The member has failed for good.
    "failure": (*_WHILE_CLOSING, "start"),
    # A self-managing member has failed in a way that it repairs by closing and joining again.
    "reopen": (*_WHILE_CLOSING, "start"),
}
"""Each word of an action is a call of `Application.act`.  A ``/`` waits for the next reactor turn."""


@dataclass(frozen=True)
class Scenario:
    """
    A kind of member.  Clients write to it throughout.

    Attributes:
        phases: The phases in which it differs from the other scenarios.
        options: Further arguments for `Config.from_options`.
        role: ``leader`` or ``follower`` of three members; otherwise the member has no peers.
        is_new: Each case begins without a data directory.
        is_locked: Another program holds the data directory when the start begins.
        has_backups: The member uploads backups, so its stop waits for the last upload.
    """

    phases: Sequence[str]
    options: Mapping[str, Any] = field(default_factory=dict)
    role: str | None = None
    is_new: bool = False
    is_locked: bool = False
    has_backups: bool = False


_SELF_MANAGING = {"initial_cluster_state": "auto"}
SCENARIOS: Mapping[str, Scenario] = {
    "single": Scenario(("start", "failing-start", "serve", "stop", "failure")),
    "new": Scenario(("start",), is_new=True),
    "locked": Scenario(("start",), is_locked=True),
    "backups": Scenario(("stop",), is_new=True, has_backups=True),
    "self-managing": Scenario(("start", "stop", "reopen"), _SELF_MANAGING),
    "new-seed": Scenario(("start",), _SELF_MANAGING, is_new=True),
    "leader": Scenario(("stop",), role="leader"),
    "follower": Scenario(("start", "stop", "failure"), role="follower"),
}


@dataclass(frozen=True)
class Setup:
    """
    What all cases of a scenario share.

    Attributes:
        directory: Holds the member's data and backups.
        client_ports: The client port of each member, beginning with the member under test.
        peer_ports: Their peer ports.
        wait_seconds_max: The time after which a wait counts as a hang.
        is_verbose: Whether to print the member's log.
    """

    scenario: str
    directory: str
    client_ports: Sequence[int]
    peer_ports: Sequence[int]
    wait_seconds_max: float
    is_verbose: bool

    def options_of(self, index: int) -> dict[str, str]:
        """Return the options that place a member in the cluster."""
        client_url = f"http://127.0.0.1:{self.client_ports[index]}"
        peer_urls = [f"http://127.0.0.1:{port}" for port in self.peer_ports]
        return {
            "name": f"m{index}",
            "data_dir": f"{self.directory}/m{index}/data",
            "listen_client_urls": client_url,
            "advertise_client_urls": client_url,
            "listen_peer_urls": peer_urls[index],
            "initial_advertise_peer_urls": peer_urls[index],
            "initial_cluster": ",".join(f"m{number}={url}" for number, url in enumerate(peer_urls)),
        }


@dataclass(frozen=True)
class Case:
    """An action at a point of a phase.  Without a point, the phase runs undisturbed."""

    phase: str
    action: str = ""
    point: int | str | None = None


@dataclass(frozen=True)
class Outcome:
    """
    What happened in a case.

    Attributes:
        problems: The rules that were broken.
        has_acted: Whether the phase reached the case's point.
        step_count: The number of reactor callbacks in the phase.
        callbacks: The names of the application's callbacks that ran in the phase.
    """

    problems: Sequence[str]
    has_acted: bool = True
    step_count: int = 0
    callbacks: Sequence[str] = ()
