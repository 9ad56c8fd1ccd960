"""Every name and signature that a release offered still works."""

import re
import sys
from contextlib import redirect_stdout
from importlib import invalidate_caches
from io import StringIO
from pathlib import Path

from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory
from twisted.internet.ssl import CertificateOptions
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.compatibility import surface
from tests.compatibility.surface import accepts, recorded_lines, resolve
from tests.tiers import extended

DOCS = Path(__file__).parents[2] / "docs"
PLUGIN_INTERFACES = """
    IApplier IApplierFactory IBackend IBackendFactory IBoundedBatches IBoundedWAL ICallLink IChannel
    IFile IFiles IPeerTransport IPeerTransportFactory IReadTransaction ISnapshotter IWAL IWALFactory
"""
SAMPLE = """
"A module whose docstring names LIMIT."
from typing import NamedTuple
from zope.interface import Attribute, Interface
LIMIT = TUNING = 1
def connect(endpoint, *, timeout=1): pass
class Empty: pass
class _Base:
    def inherited(self): pass
class Store(_Base):
    kind = "memory"
    def __init__(self, capacity):
        self.is_open = True
        self._cache = {}
    def __enter__(self): pass
    def flush(self, force=False): pass
class Pair(NamedTuple):
    first: int
    second: int
class IStore(Interface):
    revision = Attribute("")
    def lookup(bucket): pass
"""


def run_check():
    with redirect_stdout(StringIO()) as output:
        return surface.main([]), output.getvalue()


class SurfaceTests(SynchronousTestCase):
    @extended
    def test_public_names_of_earlier_releases_still_exist_with_compatible_signatures(self):
        self.assertGreater(len(recorded_lines()), 3000)
        self.assertEqual((0, ""), run_check())

    def test_every_release_in_the_manual_is_recorded(self):
        commits = re.findall(r"\| `([0-9a-f]{7,})` \|", (DOCS / "upgrade-notes.md").read_text())
        self.assertEqual(
            {f"surface-{one}.txt" for one in commits},
            {one.name for one in surface.RECORDINGS.glob("surface-*")},
        )

    @extended
    def test_every_public_module_lists_its_names(self):
        for name in surface.PUBLIC_MODULES.split():
            module = resolve(f"twistedetcd.{name}")
            self.assertEqual([], [one for one in module.__all__ if not hasattr(module, one)], name)

    @extended
    def test_check_fails_when_a_released_name_is_deleted(self):
        module = resolve("twistedetcd.testing.cluster")
        self.addCleanup(setattr, module, "APPLICATION", module.APPLICATION)
        del module.APPLICATION
        status, output = run_check()
        self.assertEqual(1, status)
        self.assertIn("twistedetcd.testing.cluster.APPLICATION is missing", output)

    def test_errors_module_lists_every_class_that_it_defines(self):
        errors = resolve("twistedetcd.errors")
        classes = {name for name, one in vars(errors).items() if isinstance(one, type) and name[0] != "_"}
        defined = {name for name in classes if getattr(errors, name).__module__ == errors.__name__}
        self.assertEqual(set(), defined - set(errors.__all__), "add these names to errors.__all__")

    def test_check_names_only_a_new_required_parameter_and_advises_a_default(self):
        name = "twistedetcd.client.txn.put"
        self.patch(resolve("twistedetcd.client.txn"), "put", lambda key, value=b"", *, limit: None)
        self.patch(surface, "recorded_lines", lambda: [f"{name} key", f"{name} key value="])
        self.patch(surface, "EXCEPTIONS", {})
        self.assertEqual(
            (1, f"{name} has the new required parameter limit: give it a default\n"), run_check()
        )

    def test_check_fails_without_recordings(self):
        self.patch(surface, "RECORDINGS", Path(self.mktemp()))
        status, output = run_check()
        self.assertEqual(1, status)
        self.assertIn("Cannot compare", output)

    @extended
    def test_check_fails_on_an_exception_that_is_not_needed(self):
        self.patch(surface, "EXCEPTIONS", {**surface.EXCEPTIONS, "twistedetcd.Config": "no reason"})
        status, output = run_check()
        self.assertEqual(1, status)
        self.assertIn("remove it from EXCEPTIONS", output)

    def test_plugin_interfaces_require_no_new_methods(self):
        released = {line.split()[0] for line in recorded_lines()}
        for interface in PLUGIN_INTERFACES.split():
            name = f"twistedetcd.interfaces.{interface}"
            self.assertEqual(set(), {f"{name}.{one}" for one in resolve(name).names(all=True)} - released)

    def test_signature_check_allows_only_new_optional_parameters(self):
        self.assertTrue(accepts(["a=", "b=", ":c="], ["a", "b="]))
        for new in (["x", "b="], ["b=", "a="], ["a", "b"], ["a", ":b="], ["a", "b=", ":c"], ["a"]):
            self.assertFalse(accepts(new, ["a", "b="]), new)

    def test_call_takes_its_last_argument_by_position_or_under_either_name(self):
        create = resolve("twistedetcd.protocols.grpc.Call")
        for value in (True, False):
            for call in (
                create(1, None, 10, value),
                create(1, None, 10, remote_closed=value),
                create(1, None, 10, is_remote_closed=value),
            ):
                self.assertIs(value, call.is_remote_closed)
                self.assertIs(value, call.remote_closed)

    def test_tls_handshake_refusal_can_be_reported_with_a_host_string_or_an_address(self):
        reported = []
        arguments = CertificateOptions(), Factory(), lambda *report: reported.append(report), Clock()
        factory = resolve("twistedetcd.protocols.handshakes.SecureFactory")(*arguments)
        factory.refused(host="a", reason="why")
        factory.refused("b", "why")
        factory.refused(address=IPv4Address("TCP", "10.0.0.1", 5), reason="why")
        self.assertEqual([("a", "why"), ("b", "why"), ("10.0.0.1:5", "why")], reported)


class DetectionTests(SynchronousTestCase):
    """Records a sample module, changes it, and compares."""

    def setUp(self):
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.patch(sys, "path", [str(self.directory), *sys.path])
        self.patch(sys, "dont_write_bytecode", True)
        self.addCleanup(self.unload)
        self.load(SAMPLE)
        self.recorded = list(surface.describe("released.sample"))

    def unload(self):
        sys.modules.pop("released", None)
        sys.modules.pop("released.sample", None)
        surface.syntax_tree.cache_clear()

    def load(self, source):
        self.unload()
        (self.directory / "released").mkdir(exist_ok=True)
        (self.directory / "released" / "sample.py").write_text(source)
        invalidate_caches()

    def broken_by(self, old, new):
        self.assertIn(old, SAMPLE)
        self.load(SAMPLE.replace(old, new))
        return {
            line.split()[0].removeprefix("released.sample.") for line in surface.find_breaks(self.recorded)
        }

    def test_renaming_any_kind_of_public_name_is_found(self):
        for old, broken in {
            "LIMIT": {"LIMIT"},
            "connect": {"connect"},
            "Empty": {"Empty"},
            "endpoint": {"connect"},
            "timeout": {"connect"},
            "capacity": {"Store.__init__"},
            "is_open": {"Store.is_open"},
            "kind": {"Store.kind"},
            "inherited": {"Store.inherited"},
            "flush": {"Store.flush"},
            "force": {"Store.flush"},
            "__enter__": {"Store.__enter__"},
            "second": {"Pair", "Pair.second"},
            "lookup": {"IStore.lookup"},
            "bucket": {"IStore.lookup"},
            "revision": {"IStore.revision"},
        }.items():
            self.assertEqual(broken, self.broken_by(old, old.upper() + "2"), old)

    def test_removing_a_name_or_a_parameter_is_found(self):
        self.assertEqual({"Store.is_open"}, self.broken_by("self.is_open = True", "pass"))
        self.assertEqual({"connect"}, self.broken_by(", *, timeout=1", ""))
        self.assertEqual({"Pair", "Pair.second"}, self.broken_by("second: int", ""))

    def test_new_required_parameter_is_found(self):
        self.assertEqual({"Pair"}, self.broken_by("second: int", "second: int; third: int"))

    def test_additions_and_internal_changes_pass(self):
        for old, new in [("timeout=1", "timeout=1, user=None"), ("_cache", "_index"), ("TUNING", "TUNED")]:
            self.assertEqual(set(), self.broken_by(old, new), old)
