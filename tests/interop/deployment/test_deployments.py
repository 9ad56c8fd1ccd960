"""A member starts with the flags, environment variables and files that deployment tools write for etcd."""

from http.client import HTTPConnection
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.interop.servers import Server, free_ports, script


class DeploymentTests(SynchronousTestCase):
    """Each test probes its member as the tool would."""

    def setUp(self) -> None:
        self.home = Path(self.mktemp()).absolute()
        self.home.mkdir()
        self.client, self.peer, self.metrics = free_ports(3)

    def started(self, *command: str) -> Server:
        """Execute a command and wait until the member serves clients."""
        server = Server(self.home, command, self.client, use_exec=True)
        self.addCleanup(server.clean_up)
        return server.start()

    def probe(self, port: int, *paths: str) -> None:
        """Assert that each path responds with status 200."""
        for path in paths:
            connection = HTTPConnection("127.0.0.1", port, timeout=10)
            connection.request("GET", path)
            response = connection.getresponse()
            self.assertEqual(200, response.status, (path, response.read()))
            connection.close()

    def test_member_starts_with_kubeadms_static_pod_flags(self) -> None:
        """They set mutual TLS, and probes over plain HTTP on a separate port."""
        authority = Authority(self.home / "pki")
        cert, key = authority.issue("server", ["localhost", "127.0.0.1"])
        peer_cert, peer_key = authority.issue("peer", ["localhost", "127.0.0.1"])
        client_url, peer_url = f"https://127.0.0.1:{self.client}", f"https://127.0.0.1:{self.peer}"
        self.started(
            script("twistedetcd"),
            f"--advertise-client-urls={client_url}",
            f"--cert-file={cert}",
            "--client-cert-auth=true",
            f"--data-dir={self.home / 'data'}",
            "--feature-gates=InitialCorruptCheck=true",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=control-plane={peer_url}",
            f"--key-file={key}",
            f"--listen-client-urls={client_url}",
            f"--listen-metrics-urls=http://127.0.0.1:{self.metrics}",
            f"--listen-peer-urls={peer_url}",
            "--name=control-plane",
            f"--peer-cert-file={peer_cert}",
            "--peer-client-cert-auth=true",
            f"--peer-key-file={peer_key}",
            f"--peer-trusted-ca-file={authority.ca_file}",
            "--snapshot-count=10000",
            f"--trusted-ca-file={authority.ca_file}",
            "--watch-progress-notify-interval=5s",
        )
        self.probe(self.metrics, "/livez", "/readyz", "/health?exclude=NOSPACE&serializable=true", "/metrics")

    def test_member_starts_with_kubesprays_environment_file(self) -> None:
        """It has settings that etcd 3.6 dropped, and capitalised booleans."""
        authority = Authority(self.home / "pki")
        cert, key = authority.issue("member", ["localhost", "127.0.0.1"])
        client_url, peer_url = f"https://127.0.0.1:{self.client}", f"https://127.0.0.1:{self.peer}"
        variables = {
            "DATA_DIR": self.home / "data",
            "ADVERTISE_CLIENT_URLS": client_url,
            "INITIAL_ADVERTISE_PEER_URLS": peer_url,
            "INITIAL_CLUSTER_STATE": "new",
            "METRICS": "extensive",
            "LISTEN_METRICS_URLS": f"http://127.0.0.1:{self.metrics}",
            "LISTEN_CLIENT_URLS": client_url,
            "ELECTION_TIMEOUT": "5000",
            "HEARTBEAT_INTERVAL": "250",
            "INITIAL_CLUSTER_TOKEN": "k8s_etcd",
            "LISTEN_PEER_URLS": peer_url,
            "NAME": "etcd1",
            "PROXY": "off",
            "INITIAL_CLUSTER": f"etcd1={peer_url}",
            "AUTO_COMPACTION_RETENTION": "8",
            "TRUSTED_CA_FILE": authority.ca_file,
            "CERT_FILE": cert,
            "KEY_FILE": key,
            "CLIENT_CERT_AUTH": "true",
            "PEER_TRUSTED_CA_FILE": authority.ca_file,
            "PEER_CERT_FILE": cert,
            "PEER_KEY_FILE": key,
            "PEER_CLIENT_CERT_AUTH": "True",
        }
        assignments = [f"ETCD_{name}={value}" for name, value in variables.items()]
        self.started("env", *assignments, script("twistedetcd"))
        self.probe(self.metrics, "/health", "/metrics")

    def test_member_starts_with_every_key_of_etcds_sample_config_file(self) -> None:
        security = {"cert-file": None, "key-file": None, "client-cert-auth": False, "trusted-ca-file": None}
        client_url, peer_url = f"http://localhost:{self.client}", f"http://localhost:{self.peer}"
        sample = {
            "name": "default",
            "data-dir": None,
            "wal-dir": None,
            "snapshot-count": 10000,
            "heartbeat-interval": 100,
            "election-timeout": 1000,
            "quota-backend-bytes": 0,
            "listen-peer-urls": peer_url,
            "listen-client-urls": client_url,
            "max-snapshots": 5,
            "max-wals": 5,
            "cors": None,
            "initial-advertise-peer-urls": peer_url,
            "advertise-client-urls": client_url,
            "discovery": None,
            "discovery-fallback": "proxy",
            "discovery-proxy": None,
            "discovery-srv": None,
            "initial-cluster": None,
            "initial-cluster-token": "etcd-cluster",
            "initial-cluster-state": "new",
            "strict-reconfig-check": False,
            "enable-pprof": True,
            "proxy": "off",
            "proxy-failure-wait": 5000,
            "client-transport-security": {**security, "auto-tls": False},
            "peer-transport-security": {**security, "auto-tls": False},
            "self-signed-cert-validity": 1,
            "log-level": "debug",
            "logger": "zap",
            "log-outputs": ["stderr"],
            "force-new-cluster": False,
            "auto-compaction-mode": "periodic",
            "auto-compaction-retention": "1",
            "cipher-suites": [
                "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
            ],
            "tls-min-version": "TLS1.2",
            "tls-max-version": "TLS1.3",
        }
        (self.home / "etcd.conf.yml").write_text(yaml.safe_dump(sample, sort_keys=False))
        self.started(script("twistedetcd"), "--config-file=etcd.conf.yml")
        self.assertTrue((self.home / "default.etcd").is_dir())
        self.probe(self.client, "/health", "/metrics", "/debug/pprof/")
