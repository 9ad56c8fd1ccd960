"""Each flag that could change storage or replication is set by some seeds, or is listed with a reason."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import quick
from twistedetcd.config.flagtable import SUPPORTED_FLAGS
from twistedetcd.testing import simulation
from twistedetcd.testing.simulation.cluster import founding_configs
from twistedetcd.testing.simulation.flags import MEMBER_FLAG_CHOICES, OPERATOR_FLAG_CHOICES

UNRELATED_GROUPS = {"Security", "Auth", "Profiling and monitoring", "Logging", "Distributed tracing"}
UNSET_FLAGS_BY_REASON = {
    "Sockets and their protocols are not simulated.": """
        listen-client-http-urls socket-reuse-port enable-grpc-gateway max-concurrent-streams
        grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout raft-read-timeout
        raft-write-timeout peer-transport
    """,
    "Discovery ends before a member opens its data.": """
        discovery-srv discovery-srv-name discovery-token discovery-endpoints discovery-dial-timeout
        discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout discovery-user
        discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert discovery-key
        discovery-cacert discovery-password
    """,
    "Each simulated machine chooses its backend and its thread for fsyncs, and has the default WAL.": """
        backend wal fsync-in bootstrap-defrag-threshold-megabytes
    """,
    "They only refuse requests before raft, or name the cluster.": """
        max-txn-ops max-request-bytes initial-cluster-token v2-deprecation
    """,
    "They give up guarantees that the simulation checks.": "unsafe-no-fsync strict-reconfig-check",
    "They matter only with a plugin or a change of version, which scripted scenarios cover.": """
        applier advertise-etcd-version downgrade-check-time
    """,
}


def is_set_by_a_seed(flag, source):
    is_chosen = flag.name in MEMBER_FLAG_CHOICES or flag.name in OPERATOR_FLAG_CHOICES
    return is_chosen or re.search(rf"--{flag.name}[=\"]|config, {flag.config_field}=", source)


@quick
class FlagChoiceTests(SynchronousTestCase):
    def test_flags_that_no_seed_sets_are_exactly_the_listed_ones(self):
        source = "".join(path.read_text() for path in Path(simulation.__file__).parent.rglob("*.py"))
        groups = [flags for name, flags in SUPPORTED_FLAGS.items() if name not in UNRELATED_GROUPS]
        unset = {flag.name for flags in groups for flag in flags if not is_set_by_a_seed(flag, source)}
        self.assertEqual(set(" ".join(UNSET_FLAGS_BY_REASON.values()).split()), unset)

    def test_server_accepts_every_choice(self):
        for name, values in {**MEMBER_FLAG_CHOICES, **OPERATOR_FLAG_CHOICES}.items():
            for value in filter(None, values):
                [config] = founding_configs(1, *f"--{name}={value}".split())
                self.assertIn(name, config.explicit_flags)
