"""Watches the certificate files of a running member: their expiry, and whether they can still be loaded."""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from twistedetcd.config import Config
from twistedetcd.protocols.tls.certificates import (
    TLSFileError,
    describe_certificate,
    read_certificates,
    renewal_time,
)
from twistedetcd.protocols.tls.contexts import ClientTLS, ServerTLS, stat_fingerprint
from twistedetcd.protocols.tls.fields import Certificate, comparable_name
from twistedetcd.protocols.tls_options import TLSOptions
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.sockets.security import (
    can_start_without_peer_crl,
    client_tls_options,
    ensure_peer_auto_tls_certificate,
    peer_tls_options,
)

_AUTO_TLS_FLAG, _PEER_AUTO_TLS_FLAG = "auto-tls", "peer-auto-tls"
_AUTO_TLS_NEXT_STEP = "Delete the file, restart the member, and have clients trust the new certificate."
_CA_NEXT_STEP = "Add the new CA to the file everywhere, reissue the certificates, then remove the old CA."
_NEXT_STEP_BY_FLAG = {
    _AUTO_TLS_FLAG: _AUTO_TLS_NEXT_STEP,
    "trusted-ca-file": _CA_NEXT_STEP,
    "peer-trusted-ca-file": _CA_NEXT_STEP,
}
_RENEWAL_NEXT_STEP = "Replace the file and its key; the member reloads them without a restart."


class CertificateFile(NamedTuple):
    """A file that the member uses, named by its flag without the dashes."""

    flag: str
    path: str
    certificates: Sequence[Certificate]


class CertificateReport(NamedTuple):
    """The files as they were last loaded, and why their present content cannot be loaded, if so."""

    files: Sequence[CertificateFile] = ()
    error: str = ""

    @property
    def expiry_by_flag(self) -> Mapping[str, float]:
        """The Unix time at which the first certificate of each file expires."""
        return {
            file.flag: min(certificate.not_valid_after_utc for certificate in file.certificates).timestamp()
            for file in self.files
        }


class CertificateInspector:
    """Reads a member's certificates again whenever one of its TLS files has changed."""

    def __init__(self, config: Config, wall_clock: Callable[[], float]) -> None:
        self._config, self._wall_clock = config, wall_clock
        self._client, self._peer = client_tls_options(config), peer_tls_options(config)
        self._fingerprints: list[object] | None = None
        self._report = CertificateReport()
        # A --peer-crl-file that has been missing since the start must not make each later reload fail.
        self._expects_peer_crl = not can_start_without_peer_crl(config)

    def renew_and_inspect(self) -> CertificateReport:
        """Renew the certificate of ``--peer-auto-tls`` if that is due, and report on all files.  Blocks."""
        try:
            ensure_peer_auto_tls_certificate(self._config, datetime.fromtimestamp(self._wall_clock(), UTC))
        except OSError as error:
            return self._report._replace(error=f"cannot renew the certificate of --peer-auto-tls: {error}")
        paths = [path for options in (self._client, self._peer) if options for path in _paths_of(options)]
        fingerprints: list[object] = [stat_fingerprint(path) for path in paths]
        if fingerprints != self._fingerprints:
            if stat_fingerprint(self._config.peer_crl_file) is not None:
                self._expects_peer_crl = True
            try:
                if self._fingerprints is not None:  # At startup, unusable files stop the member.
                    self._load_contexts()
                files = [_read_file(flag, path) for flag, path in self._path_by_flag().items() if path]
            except TLSFileError as error:
                # New connections still get the previous certificates, so their expiry still counts.
                return self._report._replace(error=str(error))
            self._fingerprints, self._report = fingerprints, CertificateReport(files)
        return self._report

    def _load_contexts(self) -> None:
        for options in (self._client, self._peer):
            if options is not None and options.cert_file:
                ServerTLS(options).load()
        if self._peer is not None:
            ClientTLS(self._peer, checks_revocation=self._expects_peer_crl).load()

    def _path_by_flag(self) -> dict[str, str]:
        config, paths = self._config, {}
        if self._client is not None:
            paths["cert-file" if config.cert_file else _AUTO_TLS_FLAG] = self._client.cert_file
            paths["trusted-ca-file"] = self._client.trusted_ca_file
        if self._peer is not None:
            paths["peer-cert-file" if config.peer_cert_file else _PEER_AUTO_TLS_FLAG] = self._peer.cert_file
            paths["peer-client-cert-file"] = self._peer.client_cert_file
            paths["peer-trusted-ca-file"] = self._peer.trusted_ca_file
        return paths


def _paths_of(options: TLSOptions) -> Iterator[str]:
    key_pairs = (options.cert_file, options.key_file, options.client_cert_file, options.client_key_file)
    return filter(None, (*key_pairs, options.trusted_ca_file, options.crl_file))


def _read_file(flag: str, path: str) -> CertificateFile:
    """Read a file's certificates.  Of several with the same subject and key, keep the last to expire."""
    by_expiry = sorted(read_certificates(path), key=lambda certificate: certificate.not_valid_after_utc)
    return CertificateFile(
        flag, path, list({_identity_of(certificate): certificate for certificate in by_expiry}.values())
    )


def _identity_of(certificate: Certificate) -> Hashable:
    return comparable_name(certificate.subject), certificate.key_info


def certificate_warnings(report: CertificateReport, unix_time: float) -> Iterator[MemberWarning]:
    """Warn once for each file with a certificate that expires soon, and of files that cannot be loaded."""
    now = datetime.fromtimestamp(unix_time, UTC)
    if report.error:
        yield MemberWarning(
            WarningKind.CERTIFICATE,
            f"The TLS files are unusable: {report.error}. Correct them; the member keeps the previous "
            "certificates until it restarts.",
        )
    for file in report.files:
        flag = file.flag
        due = [certificate for certificate in file.certificates if now >= renewal_time(certificate)]
        if due and flag != _PEER_AUTO_TLS_FLAG:  # That one is renewed, or the error above says why not.
            first = min(due, key=lambda certificate: certificate.not_valid_after_utc)
            verb = "expires" if now < first.not_valid_after_utc else "expired"
            step = _NEXT_STEP_BY_FLAG.get(flag, _RENEWAL_NEXT_STEP)
            yield MemberWarning(
                WarningKind.CERTIFICATE,
                f"The certificate {describe_certificate(first)} in {file.path} (--{flag}) {verb} on "
                f"{first.not_valid_after_utc:%Y-%m-%d at %H:%M} UTC. {step}",
                subject=flag,
            )
