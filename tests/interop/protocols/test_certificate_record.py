"""
Asks etcd 3.6 and release 0.5.0 about each chain of `tests.protocols.tls.comparison`, and checks the record.

Set ``RECORD_CERTIFICATES=1`` to replace the record instead, for example after adding a case.
"""

import contextlib
import json
import os
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path

from OpenSSL import SSL
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.releases import unpack_release
from tests.interop.servers import (
    CALL_SECONDS_MAX,
    ENVIRONMENT,
    QUICK_START,
    READY,
    Server,
    free_ports,
    reference_etcd,
    reference_series,
    reference_tool,
    run,
    wait_until,
)
from tests.protocols.tls.comparison import verdicts
from tests.protocols.tls.comparison.cases import DIRECT, all_cases
from tests.tiers import if_long

RELEASE = "0.5.0"
CASES_PER_MEMBER = 64


def exchange(plain, files, role):
    """Present a chain; return whether the other side then sends data, or None if it just closes."""
    tls = SSL.Connection(verdicts.presenting_context(files, role))
    (tls.set_connect_state if role.isupper() else tls.set_accept_state)()
    request = b"GET /version HTTP/1.0\r\n\r\n" if role.isupper() else b""
    plain.settimeout(CALL_SECONDS_MAX)
    with plain, contextlib.suppress(ConnectionError, SSL.ZeroReturnError):
        while True:
            try:
                tls.do_handshake()
                if role == "c":  # in TLS 1.3, the client finishes only after it has verified the server
                    return True
                if request:
                    tls.sendall(request)
                    request = b""
                return bool(tls.recv(1))
            except SSL.WantReadError:
                with contextlib.suppress(SSL.WantReadError):
                    plain.sendall(tls.bio_read(2**17))
            except SSL.Error:
                return False
            if not (data := plain.recv(2**16)):
                break
            tls.bio_write(data)
    return None


def listen():
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(CALL_SECONDS_MAX)
    return listener


def dialer_accepts(listener, files, role):
    for _ in range(100):  # connections that waited for us too long have been closed
        if (outcome := exchange(listener.accept()[0], files, role)) is not None:
            return outcome
    raise AssertionError(f"no verdict on {files}")


def etcdctl_accepts(files):
    with listen() as listener:
        flags = f"--endpoints=https://127.0.0.1:{listener.getsockname()[1]}", f"--cacert={files.ca_file}"
        command = [reference_tool("etcdctl"), *flags, "--dial-timeout=30s", "get", "a"]
        with subprocess.Popen(command, env=ENVIRONMENT, stderr=subprocess.DEVNULL) as process:
            try:
                return dialer_accepts(listener, files, "c")
            finally:
                process.kill()


@if_long
class RecordTests(SynchronousTestCase):
    def etcd_verdicts(self, batch):
        """Return the verdicts of one etcd that trusts the CAs of a whole batch."""
        directory = Path(self.mktemp()).absolute()
        own = DIRECT.write(directory, "own")
        Path(own.ca_file).write_text("".join(Path(files.ca_file).read_text() for files in batch))
        plain, client, peer = free_ports(3)
        paths = {"cert": own.cert_file, "key": own.key_file, "trusted-ca": own.ca_file}
        command = [
            reference_etcd(),
            *QUICK_START,
            f"--data-dir={directory}/data",
            f"--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{client}",
            f"--advertise-client-urls=http://127.0.0.1:{plain}",
            f"--listen-peer-urls=https://127.0.0.1:{peer}",
            f"--initial-advertise-peer-urls=https://127.0.0.1:{peer}",
            f"--initial-cluster=default=https://127.0.0.1:{peer}",
            *(f"--{side}{kind}-file={path}" for side in ("", "peer-") for kind, path in paths.items()),
        ]
        etcd = Server(directory, command, plain, use_exec=True)

        def accepts(files, role):
            if role.islower():
                return etcdctl_accepts(files) if role == "c" else dialer_accepts(learner, files, role)
            return exchange(
                socket.create_connection(("127.0.0.1", client if role == "C" else peer)), files, role
            )

        try:
            process = etcd.run()
            wait_until(lambda: process.poll() is not None or READY in etcd.log.read_bytes(), "etcd's start")
            if process.poll() is None:
                with listen() as learner:
                    url = f"--peer-urls=https://localhost:{learner.getsockname()[1]}"
                    run(
                        reference_tool("etcdctl"),
                        f"--endpoints={etcd.endpoint}",
                        "member",
                        "add",
                        "x",
                        "--learner",
                        url,
                    )
                    return [verdicts.format_verdict(partial(accepts, files)) for files in batch]
            self.assertRegex(etcd.log.read_text(), "x509: |ecdsa: ")
        finally:
            etcd.clean_up()
        # etcd does not start if it cannot parse one of the CAs.
        half = len(batch) // 2
        return [*self.etcd_verdicts(batch[:half]), *self.etcd_verdicts(batch[half:])] if half else ["----"]

    def released_verdicts(self):
        code = unpack_release(Path(self.mktemp()).absolute(), RELEASE)
        command = [sys.executable, "-m", verdicts.__name__, "files"]
        # The working directory comes first on the path, so only the tests are taken from this tree.
        done = subprocess.run(
            command, cwd=code, env={**ENVIRONMENT, "PYTHONPATH": str(ROOT)}, capture_output=True
        )
        self.assertEqual(0, done.returncode, done.stderr.decode()[-2000:])
        return json.loads(done.stdout)

    def test_record_is_what_etcd_and_the_release_answer(self):
        if reference_series() != "3.6":
            raise SkipTest("the certificate record needs etcd 3.6: set ETCD")
        about = dict(line.split(": ", 1) for line in run(reference_etcd(), "--version").splitlines())
        go_series = ".".join(about["Go Version"].split(".")[:2])
        if not os.environ.get("RECORD_CERTIFICATES") and f", {go_series}." not in verdicts.RECORD.read_text():
            # Go's library gives the verdicts. 1.27, unlike 1.26, rejects a UniversalString in a subject.
            raise SkipTest(f"the certificate record is not for {go_series}: set ETCD to a release binary")
        cases, directory = all_cases(), self.mktemp()
        if os.environ.get("RECORD_CERTIFICATES") or verdicts.has_recorded_libraries():
            released = self.released_verdicts()
        else:  # the release's verdicts depend on the libraries, so only etcd's can be compared
            released = {title: verdict for title, (_, verdict) in verdicts.read_record().items()}
        files = [case.write(directory, str(number)) for number, case in enumerate(cases.values())]
        batches = (files[at : at + CASES_PER_MEMBER] for at in range(0, len(files), CASES_PER_MEMBER))
        answers = [verdict for batch in batches for verdict in self.etcd_verdicts(batch)]
        found = {title: (etcd, released[title]) for title, etcd in zip(cases, answers, strict=True)}
        if os.environ.get("RECORD_CERTIFICATES"):
            header = verdicts.HEADER.format(version=f"etcd {about['etcd Version']}, {about['Go Version']}")
            rows = (f"{' '.join(pair)} {title}\n" for title, pair in found.items())
            verdicts.RECORD.write_text(header + verdicts.LIBRARIES + "".join(rows))
        self.assertEqual(set(verdicts.read_record().items()), set(found.items()))
