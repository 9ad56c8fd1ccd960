"""Warnings of certificates that expire, and the renewal of the one for ``--peer-auto-tls``."""

import errno
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.syncs import syncing_with
from twistedetcd.config import parse
from twistedetcd.runtime.lifecycle.certificates import CertificateInspector, certificate_warnings
from twistedetcd.sockets import security

DAY = 24 * 3600
CLIENT_URLS = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1")


class CertificateTests(SynchronousTestCase):
    def setUp(self):
        self.authority = Authority(self.mktemp())
        self.began_at = self.now = time.time()

    def inspect(self, *flags):
        config = parse([f"--data-dir={self.authority.directory / 'data'}", *flags], {}, Path.read_text)
        security.ensure_auto_tls_certificates(config, datetime.fromtimestamp(self.now, UTC))
        self.inspector = CertificateInspector(config, lambda: self.now)

    def serve(self, **validity):
        cert_file, key_file = self.authority.issue("server", **validity)
        self.inspect(*CLIENT_URLS, f"--cert-file={cert_file}", f"--key-file={key_file}")

    def warnings_on_day(self, day):
        self.now = self.began_at + day * DAY
        self.report = self.inspector.renew_and_inspect()
        return {one.subject: one.message for one in certificate_warnings(self.report, self.now)}

    def test_member_without_tls_has_no_warning_and_no_metric(self):
        self.inspect()
        self.assertEqual(({}, {}), (self.warnings_on_day(9999), self.report.expiry_by_flag))

    def test_warning_begins_30_days_before_expiry_and_ends_with_the_renewal(self):
        self.serve(days=365)
        self.assertEqual({}, self.warnings_on_day(334.9))
        self.assertAlmostEqual(365, (self.report.expiry_by_flag["cert-file"] - self.began_at) / DAY, 1)
        self.assertRegex(
            self.warnings_on_day(335.1)["cert-file"], r"CN=server in \S+server.crt .* expires on"
        )
        self.assertIn("expired on", self.warnings_on_day(366)["cert-file"])
        self.authority.issue("server", days=730)
        self.assertEqual({}, self.warnings_on_day(366))

    def test_short_lived_certificate_warns_in_the_last_fifth_of_its_life(self):
        self.serve(days=10, begins_in_days=0)
        self.assertEqual({}, self.warnings_on_day(7.9))
        self.assertEqual(["cert-file"], list(self.warnings_on_day(8.1)))

    def test_renewal_is_noticed_although_an_unneeded_peer_crl_is_missing(self):
        cert_file, key_file = self.authority.issue("server", days=10)
        peer_flags = f"--peer-trusted-ca-file={self.authority.ca_file}", "--peer-crl-file=missing"
        self.inspect(*CLIENT_URLS, f"--cert-file={cert_file}", f"--key-file={key_file}", *peer_flags)
        self.assertEqual(["cert-file"], list(self.warnings_on_day(0)))
        self.authority.issue("server", days=365)
        self.assertEqual({}, self.warnings_on_day(0))

    def test_peer_crl_that_disappears_is_reported_although_the_member_could_start_without_it(self):
        crl_file = self.authority.crl_file()
        self.inspect(f"--peer-trusted-ca-file={self.authority.ca_file}", f"--peer-crl-file={crl_file}")
        self.assertEqual({}, self.warnings_on_day(0))
        Path(crl_file).unlink()
        self.assertIn(f"cannot read {crl_file}", str(self.warnings_on_day(0)))

    def test_every_file_is_checked(self):
        flags = [f"--{role}trusted-ca-file={self.authority.ca_file}" for role in ("", "peer-")]
        for role in ("", "peer-", "peer-client-"):
            cert_file, key_file = self.authority.issue(f"{role}own", days=100)
            flags += [f"--{role}cert-file={cert_file}", f"--{role}key-file={key_file}"]
        self.inspect(*CLIENT_URLS, *flags)
        issued = {"cert-file", "peer-cert-file", "peer-client-cert-file"}
        self.assertEqual(issued, set(self.warnings_on_day(80)))
        self.assertEqual(
            {*issued, "trusted-ca-file", "peer-trusted-ca-file"}, set(self.warnings_on_day(3640))
        )

    def test_intermediate_certificate_in_the_chain_counts(self):
        self.authority = Authority(self.authority.directory, "intermediate", self.authority)
        self.serve(days=9000)
        self.assertIn("CN=intermediate", self.warnings_on_day(3640)["cert-file"])

    def test_renewal_that_cannot_be_loaded_does_not_hide_the_certificate_in_use(self):
        self.serve(days=20)
        self.warnings_on_day(0)
        key_file = self.authority.directory / "server.key"
        old_key = key_file.read_bytes()
        self.authority.issue("server", days=365)
        new_key = key_file.read_bytes()
        key_file.write_bytes(old_key)
        warnings = self.warnings_on_day(0)
        self.assertIn("does not belong", warnings[""])
        self.assertIn("cert-file", warnings)
        key_file.write_bytes(new_key)
        self.assertEqual({}, self.warnings_on_day(0))

    def test_peer_client_certificate_that_is_renewed_without_its_key_warns(self):
        flags = []
        for role in ("peer", "peer-client"):
            cert_file, key_file = self.authority.issue(role, days=365)
            flags += [f"--{role}-cert-file={cert_file}", f"--{role}-key-file={key_file}"]
        self.inspect(*flags)
        self.assertEqual({}, self.warnings_on_day(0))
        key_file = self.authority.directory / "peer-client.key"
        old_key = key_file.read_bytes()
        self.authority.issue("peer-client", days=730)
        key_file.write_bytes(old_key)
        self.assertIn("does not belong", self.warnings_on_day(0)[""])

    def test_peer_auto_tls_renews_early_and_auto_tls_warns(self):
        self.inspect(*CLIENT_URLS, "--auto-tls", "--peer-auto-tls")
        self.warnings_on_day(334)
        before = self.report.expiry_by_flag
        self.assertEqual(["auto-tls"], list(self.warnings_on_day(336)))
        days_gained = {flag: (end - before[flag]) / DAY for flag, end in self.report.expiry_by_flag.items()}
        self.assertEqual({"auto-tls": 0, "peer-auto-tls": 336}, days_gained)
        Path(self.report.files[0].path).unlink()
        self.inspect(*CLIENT_URLS, "--auto-tls", "--peer-auto-tls")
        self.assertEqual({}, self.warnings_on_day(336))

    def test_generated_files_and_their_names_are_synced_and_private(self):
        synced = set()
        with syncing_with(lambda descriptor: synced.add(os.fstat(descriptor).st_ino)):
            self.inspect("--peer-auto-tls")
        data = self.authority.directory / "data"
        paths = [data, *data.rglob("*")]
        self.assertEqual([], [path for path in paths if path.stat().st_ino not in synced])
        self.assertEqual([0o600, 0o600], [path.stat().st_mode & 0o777 for path in paths if path.is_file()])

    def test_failed_renewal_warns_until_it_succeeds(self):
        self.inspect("--peer-auto-tls")
        with patch.object(security, "replace_file", side_effect=OSError(errno.ENOSPC, "full")):
            self.assertIn("cannot renew the certificate of --peer-auto-tls", self.warnings_on_day(336)[""])
        self.assertEqual({}, self.warnings_on_day(336))
