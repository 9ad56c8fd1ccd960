"""The permanent learner of a simulated year, which is added by hand and does not manage itself."""

from collections.abc import Sequence

from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine
from twistedetcd.testing.simulation.cluster import joining_config
from twistedetcd.testing.simulation.process import MemberProcess

LEARNER_URL = "http://10.0.0.100:2380"


class PermanentLearner(AutoMachine):
    """A machine with ``--initial-cluster-state=existing``. It is not in ``cluster.machines``."""

    def __init__(self, cluster: AutoCluster, member_id: int, flags: Sequence[str]) -> None:
        urls = {machine.name: machine.config.initial_advertise_peer_urls[0] for machine in cluster.machines}
        super().__init__(cluster, joining_config("learner", LEARNER_URL, urls, *flags))
        self.member_id = member_id
        self._fetch_join_info = cluster.entrance

    def _create_process(self) -> MemberProcess:
        return MemberProcess(self)

    def start_if_stopped(self) -> None:
        """Start the member, unless it runs or must stay down."""
        if self.process is None and not self.is_restart_disabled:
            self.start()
