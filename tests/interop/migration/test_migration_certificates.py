"""``check migration`` verifies the certificates of a real etcd member by our rules."""

import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, QUICK_START, Server, free_ports, reference_etcd, script
from tests.protocols.tls.comparison.building import integer
from tests.protocols.tls.comparison.cases import ANY_USAGE, BASE, ENCIPHERMENT, authority_id, usages
from tests.tiers import if_long

UNUSUAL = BASE.changed("leaf", key_type="RSA2048", ku=ENCIPHERMENT, eku=usages(ANY_USAGE))
"""Python's `ssl` module rejects this chain, and we accept it."""
STALE = BASE.changed("middle", aki=authority_id(integer(99, 0x82)))
"""etcd accepts this chain, and we do not."""
OTHER_CA = BASE.changed("root", owner="other")
REJECTED = "FAIL: twistedetcd would reject the "


class CertificateCheckTests(SynchronousTestCase):
    def check(self, client=UNUSUAL, peer=UNUSUAL, is_peer_port_reachable=True):
        directory = Path(self.mktemp()).absolute()
        client_port, peer_port, closed_port = free_ports(3)
        url, peer_url = (f"https://127.0.0.1:{port}" for port in (client_port, peer_port))
        advertised = peer_url if is_peer_port_reachable else f"https://127.0.0.1:{closed_port}"
        flags = [
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={advertised}",
            f"--initial-cluster=default={advertised}",
            f"--data-dir={directory}/data",
        ]
        for side, case in (("", UNUSUAL), ("peer-", peer)):
            files = (
                zip(("cert", "key", "trusted-ca"), case.write(directory / side), strict=True) if case else ()
            )
            flags += [f"--{side}{kind}-file={path}" for kind, path in files] or ["--peer-auto-tls"]
        etcd = Server(directory, [reference_etcd(), *QUICK_START, *flags], client_port, use_exec=True)
        self.addCleanup(etcd.clean_up)
        etcd.start()
        cert, key, ca = client.write(directory / "client")
        command = [
            script("twistedetcdctl"),
            f"--endpoints={url}",
            f"--cert={cert}",
            f"--key={key}",
            f"--cacert={ca}",
            "--dial-timeout=30s",
            "--command-timeout=30s",
            "check",
            "migration",
        ]
        done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT)
        self.assertIn("WARNING: not checked: the members' CA files", done.stdout, done.stderr)
        self.assertEqual("FAIL" in done.stdout, bool(done.returncode), done)
        return done.stdout

    def test_certificates_that_we_accept_are_listed(self):
        output = self.check()
        for kind in ("client", "server", "peer"):
            self.assertIn(f"Verified the {kind} certificate", output)
        self.assertNotRegex(output, "FAIL: .*(certificate|queried)")

    def test_certificates_that_only_etcd_accepts_fail_the_check(self):
        output = self.check(client=STALE, peer=STALE)
        self.assertIn(f"{REJECTED}client certificate", output)
        self.assertIn(f"{REJECTED}peer certificate of member default", output)

    def test_weak_peer_certificate_fails_although_its_ca_is_unknown(self):
        output = self.check(peer=OTHER_CA.changed("leaf", key_type="RSA1024"))
        self.assertRegex(output, f"{REJECTED}peer certificate .* key is too small")

    @if_long
    def test_what_cannot_be_seen_is_named_and_does_not_fail(self):
        for warning, arguments in {
            "the CA of the peer certificate": {"peer": OTHER_CA},
            "the peer certificate .* self-signed": {"peer": None},
            "the peer certificate .* refused": {"is_peer_port_reachable": False},
        }.items():
            output = self.check(**arguments)
            self.assertRegex(output, f"WARNING: not checked: {warning}")
            self.assertNotRegex(output, "FAIL: .*certificate|Verified the peer")
