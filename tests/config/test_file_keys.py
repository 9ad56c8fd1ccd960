"""Every key of etcd's configuration file is honored, or known not to be."""

from twisted.trial.unittest import SynchronousTestCase

from tests.config.support import parsed
from twistedetcd.config import FILE_KEYS, Config
from twistedetcd.config.flagtable import FLAG_BY_NAME, FLAGS_WITHOUT_CONFIG_FIELD

TRANSPORT_SECURITY_KEYS = """
    allowed-cn allowed-hostname auto-tls cert-file client-cert-auth client-cert-file client-key-file key-file
    skip-client-san-verification trusted-ca-file
"""
KEYS_BY_SECTION = {
    "": """
        advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention
        backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bcrypt-cost
        bootstrap-defrag-threshold-megabytes cipher-suites compact-hash-check-time compaction-batch-limit
        compaction-sleep-interval corrupt-check-time cors data-dir discovery discovery-proxy discovery-srv
        discovery-srv-name distributed-tracing-address distributed-tracing-instance-id
        distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time
        election-timeout enable-distributed-tracing enable-grpc-gateway enable-log-rotation enable-pprof
        experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-enabled
        experimental-compact-hash-check-time experimental-compaction-batch-limit
        experimental-compaction-sleep-interval experimental-corrupt-check-time
        experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
        experimental-distributed-tracing-sampling-rate experimental-distributed-tracing-service-name
        experimental-downgrade-check-time experimental-enable-distributed-tracing
        experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist
        experimental-initial-corrupt-check experimental-memory-mlock
        experimental-peer-skip-client-san-verification experimental-snapshot-catch-up-entries
        experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer
        experimental-warning-apply-duration experimental-warning-unary-request-duration
        experimental-watch-progress-notify-interval feature-gates force-new-cluster
        grpc-additional-server-options grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout
        heartbeat-interval host-whitelist initial-advertise-peer-urls initial-cluster initial-cluster-state
        initial-cluster-token initial-election-tick-advance listen-client-http-urls listen-client-urls
        listen-metrics-urls listen-peer-urls log-format log-level log-outputs log-rotation-config-json logger
        max-concurrent-streams max-learners max-request-bytes max-snapshots max-txn-ops max-wals memory-mlock
        metrics name pre-vote quota-backend-bytes self-signed-cert-validity snapshot-catchup-entries
        snapshot-count strict-reconfig-check tls-max-version tls-min-version unsafe-no-fsync v2-deprecation
        wal-dir warning-apply-duration warning-unary-request-duration watch-progress-notify-interval
    """,
    "client-transport-security.": TRANSPORT_SECURITY_KEYS,
    "peer-transport-security.": TRANSPORT_SECURITY_KEYS,
    "socket-options.": "reuse-address reuse-port",
    "discovery-config.": "token",
    "discovery-config.client.": """
        dial-timeout endpoints keepalive-time keepalive-timeout max-recv-bytes max-request-bytes
        request-timeout
    """,
    "discovery-config.client.secure.": """
        cacert cert insecure-skip-tls-verify insecure-transport key server-name
    """,
    "discovery-config.client.auth.": "password username",
}
"""The keys of etcd 3.6.17: the JSON names in ``embed.Config`` and in the structures that it contains."""
ETCD_KEYS = [section + key for section, keys in KEYS_BY_SECTION.items() for key in keys.split()]
KEYS_NOT_HONORED = [
    "backend-bbolt-freelist-type",
    "client-transport-security.skip-client-san-verification",
    "discovery",
    "discovery-config.client.max-recv-bytes",
    "discovery-config.client.max-request-bytes",
    "discovery-config.client.secure.server-name",
    "discovery-proxy",
    "experimental-memory-mlock",
    "grpc-additional-server-options",
    "memory-mlock",
]


def is_honored(key):
    """Return whether a key sets a field of the configuration or a feature gate, or needs neither."""
    if key not in FILE_KEYS:
        return False
    flag = FLAG_BY_NAME.get(FILE_KEYS[key].replacement_flag, FILE_KEYS[key])
    return (
        flag.config_field in Config.__dataclass_fields__
        or flag.feature_gate
        or flag in FLAGS_WITHOUT_CONFIG_FIELD
    )


class FileKeyTests(SynchronousTestCase):
    def test_only_the_known_keys_are_not_honored(self):
        self.assertCountEqual(KEYS_NOT_HONORED, [key for key in ETCD_KEYS if not is_honored(key)])

    def test_key_that_is_not_read_is_named_in_a_warning(self):
        for key in sorted({*ETCD_KEYS, "ClientTLSInfo.ServerName"} - FILE_KEYS.keys()):
            text = key.replace(".", ": {") + ": 1" + "}" * key.count(".")
            [warning] = parsed(file=text).warnings
            self.assertIn(f"{key} in line 1 of the config file is an unknown key", warning)
