"""A cluster runs on the lowest library versions that ``setup.cfg`` allows."""

import json
import shutil
import sys
from configparser import ConfigParser
from pathlib import Path
from urllib.request import urlopen

from twisted.trial.unittest import SkipTest

from tests.interop.clusters import ClusterCase
from tests.interop.fork_server import ROOT
from tests.interop.monitoring.test_tracing import Collector
from tests.interop.servers import our_server, run, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import DefragmentRequest, PutRequest, RangeRequest

OLDEST_PYTHON = "3.14"
"""The lowest library versions have no wheels for a newer Python."""
DEFRAGMENTATION_COUNT = 1000
MAIN = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from twistedetcd.tap import main; main()"


def minimum_versions():
    """Return the requirements of a member with tracing, each pinned to its lower bound."""
    setup = ConfigParser()
    setup.read(Path(ROOT, "setup.cfg"))
    lines = setup["options"]["install_requires"] + setup["options.extras_require"]["tracing"]
    return [line.replace(">=", "==") for line in lines.splitlines() if line]


class MinimumVersionTests(ClusterCase):
    """The libraries are installed into a temporary virtual environment, which needs a package index."""

    def install_minimum_versions(self):
        """Return the command that runs a member of this checkout on those versions."""
        if not (oldest := shutil.which(f"python{OLDEST_PYTHON}")):
            raise SkipTest(f"needs python{OLDEST_PYTHON} on PATH")
        environment = Path(self.mktemp()).absolute()
        # Debian's Python cannot install pip without a further package.
        run(oldest, "-I", "-m", "venv", "--without-pip", str(environment))
        self.addCleanup(shutil.rmtree, environment)
        python = str(environment / "bin" / "python")
        # Trial's workers have a PYTHONPATH in which pip would find the dependencies.
        pip = ("env", "-u", "PYTHONPATH", sys.executable, "-m", "pip", f"--python={python}")
        run(*pip, "install", "--quiet", "--no-compile", "--only-binary=:all:", *minimum_versions())
        return [python, "-I", "-c", MAIN]

    def test_application_may_pin_twisted_as_evennia_6_does(self):
        self.assertIn("twisted[tls] == 24.11", minimum_versions())

    @if_long
    def test_cluster_works_on_the_minimum_library_versions(self):
        """Members with peer TLS replicate, restart, serve JSON and metrics, and export spans."""
        program = self.install_minimum_versions()
        collector = Collector()
        self.addCleanup(lambda: collector.server.stop(None).wait())
        flags = (
            "--enable-distributed-tracing",
            f"--distributed-tracing-address=127.0.0.1:{collector.port}",
            "--distributed-tracing-sampling-rate=1000000",
            "--warning-apply-duration=1us",  # Describing a slow request reads protobuf descriptors.
        )
        members = self.create_cluster(flags=flags, program=program)
        members.start()
        load = self.write()
        load.wait_for_more(5, *members.servers)
        members["m1"].stop()
        members.start("m1")
        load.wait_for_more(5, *members.servers)
        self.stop_load_and_verify(load)
        wait_until(lambda: bool(collector.received), "a span")
        for server in members.servers.values():
            everything = b'{"key": "AA==", "range_end": "AA=="}'
            with urlopen(f"http://{server.endpoint}/v3/kv/range", everything) as response:
                self.assertGreaterEqual(len(json.load(response)["kvs"]), len(load.acknowledged))
            with urlopen(f"http://{server.endpoint}/metrics") as response:
                self.assertIn(b"etcd_server_has_leader 1", response.read())
            self.assertNotIn("Traceback", server.log.read_text())

    @if_long
    def test_member_survives_many_defragmentations_on_the_minimum_library_versions(self):
        """py-lmdb 1 crashes if a transaction is freed while a worker closes the old store, which is rare."""
        server = our_server(self.mktemp(), self.install_minimum_versions())
        self.addCleanup(server.clean_up)
        server.start()
        for number in range(DEFRAGMENTATION_COUNT):
            server.call("/etcdserverpb.KV/Put", PutRequest(key=b"key", value=b"%d" % number))
            server.call("/etcdserverpb.Maintenance/Defragment", DefragmentRequest())
        [record] = server.call("/etcdserverpb.KV/Range", RangeRequest(key=b"key")).kvs
        self.assertEqual(DEFRAGMENTATION_COUNT, record.version)
        self.assertNotIn("Traceback", server.log.read_text())
