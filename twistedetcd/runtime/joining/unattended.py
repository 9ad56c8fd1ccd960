"""Opens a self-managing member, or a single one with ``--restore-if-empty``, on the real machine."""

import random
from collections.abc import Iterator
from typing import Any

from twistedetcd.config import Config
from twistedetcd.config.plugins import is_durable, select_plugin
from twistedetcd.errors import MemberError
from twistedetcd.failures import is_system_error
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import IPeerNetworkFactory
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.runtime.joining.auto.network import AutoNetwork
from twistedetcd.runtime.joining.auto.opening import open_when_ready
from twistedetcd.runtime.joining.auto.reopening import LastFailure
from twistedetcd.runtime.joining.awaited_step import AwaitedStep
from twistedetcd.runtime.joining.restore_environment import open_restore_environment
from twistedetcd.runtime.joining.restoring.probes import WaitingProbes
from twistedetcd.runtime.joining.steps import JoinSteps
from twistedetcd.runtime.joining.waiting import AutoEnvironment
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.util.logger import Logger

_BUILT_IN_TRANSPORTS = ("auto", "tcp", "rafthttp", "none")
_log = Logger()


def describe_plugin_limits(config: Config) -> Iterator[str]:
    """Yield a warning for each automatic action that a selected plugin rules out."""
    if config.restore_if_empty:
        backend, _ = select_plugin("--backend", config.backend)
        if not is_durable(backend):
            yield (
                f"--restore-if-empty cannot restore a backup into the backend {backend.name}, which is not "
                "durable: after a total loss, start with a durable --backend such as lmdb"
            )
    if DataDirectory(config.data_dir, config.wal_dir).is_inside_wal_directory:
        yield (
            f"{config.wal_dir} contains the data directory, so this member can neither restore nor replace "
            "itself: move the WAL to its own --wal-dir"
        )
    if config.initial_cluster_state == "auto":
        transport, _ = select_plugin("--peer-transport", config.peer_transport)
        if transport.name not in _BUILT_IN_TRANSPORTS and not IPeerNetworkFactory.providedBy(transport):
            yield (
                f"the peer transport {transport.name} does not provide IPeerNetworkFactory: unless it "
                "serves HTTP on the peer URLs over TCP, as IHTTPCarrier describes, a member that loses its "
                "data cannot rejoin"
            )


async def open_unattended(
    config: Config,
    reactor: Any,
    actions: AutomaticActions,
    steps: JoinSteps,
    last_failure: LastFailure | None,
) -> None:
    """
    Open the member on its data.  If it has no usable data, first join or form a cluster, or restore a backup.

    Args:
        config: The member's configuration.
        reactor: A reactor with monotonic timers.
        actions: Records what the member does by itself.
        steps: Lock the directory, and open the member.
        last_failure: How a self-managing member has just stopped in this process, if it has.

    Raises:
        MemberRemovedError: An operator has removed this member.
        MemberError: The member cannot start.
    """
    for warning in describe_plugin_limits(config):
        _log.warn("{reason}", reason=warning)
    network, probes = AutoNetwork(config, reactor), WaitingProbes(config, reactor)

    async def open_member(place: JoinInfo | None) -> None:
        await probes.close()
        await steps.open_member(place)

    def on_waiting(step: str) -> None:
        steps.on_waiting(step)
        # The process that holds the directory's lock probably listens on the metrics ports too.
        if config.restore_if_empty and step != AwaitedStep.DIRECTORY_LOCK:
            probes.open()

    environment = AutoEnvironment(
        reactor,
        LocalFiles(),
        random.SystemRandom().randrange,
        network.send,
        network.listen,
        actions,
        on_waiting,
        open_restore_environment(config, reactor),
        steps.lock_data_directory,
    )
    try:
        await open_when_ready(config, environment, open_member, last_failure)
    except OSError as error:
        if is_system_error(error):
            raise MemberError(str(error)) from error
        raise
    finally:
        await probes.close()
