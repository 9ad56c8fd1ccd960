"""Private names of Twisted and pyOpenSSL are confined to one module each, and are optional."""

import ast
import contextlib
import re
from importlib import import_module
from pathlib import Path

from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock
from twisted.python import threadable
from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.protocols.test_writing import Socket
from tests.protocols.tls import test_contexts
from tests.tiers import extended
from twistedetcd.protocols.tls import callbacks
from twistedetcd.protocols.writing import can_write_now
from twistedetcd.util.twisted_private import exit_signal, get_asyncio_loop, skip_io_thread_registration

ROOT = Path(twistedetcd.__file__).parent
LIBRARIES = ("twisted.", "OpenSSL.")


def class_names(cls):
    """Return the names that a class defines or that its methods use."""
    codes = [member.__code__ for member in vars(cls).values() if hasattr(member, "__code__")]
    return {*vars(cls), *(name for code in codes for name in code.co_names)}


def foreign_names(path):
    """Return the private names that a module imports or inherits from a library, or uses without defining."""
    used, defined, found = set(), {"_replace", "_asdict", "_fields", "_make", "_exit"}, set()
    for node in ast.walk(ast.parse(path.read_text())):
        match node:
            case ast.Import() | ast.ImportFrom():
                names = [f"{getattr(node, 'module', '')}.{one.name}".lstrip(".") for one in node.names]
                found.update(part for name in names if name.startswith(LIBRARIES) for part in name.split("."))
            case ast.Attribute(value=ast.Name(id="self"), attr=name) | ast.FunctionDef(name=name):
                defined.add(name)
            case ast.Attribute(attr=name):
                used.add(name)
            case ast.Call(
                func=ast.Name(id="getattr" | "setattr" | "hasattr"), args=[_, ast.Constant(name), *_]
            ):
                used.add(name)
            case ast.ClassDef(name=name, bases=[_, *_]):
                with contextlib.suppress(ModuleNotFoundError):  # an optional dependency
                    dotted = ".".join(path.relative_to(ROOT.parent).with_suffix("").parts)
                    cls = getattr(import_module(dotted.removesuffix(".__init__")), name, object)
                    for base in getattr(cls, "__mro__", ()):
                        if base.__module__.startswith(LIBRARIES):
                            found |= class_names(base) & class_names(cls) - {"_abc_impl"}
    if path.relative_to(ROOT).parts[0] != "testing":  # its simulators inspect this project's own objects
        found |= used - defined
    return {name for name in found if re.match("_[A-Za-z]", name)}


@extended
class ConfinementTests(SynchronousTestCase):
    def test_private_names_of_each_library_are_used_in_only_one_module(self):
        found = {str(path.relative_to(ROOT)): foreign_names(path) for path in ROOT.rglob("*.py")}
        self.assertIn("_tempDataBuffer", found.pop("util/twisted_private.py"))
        self.assertIn("_util", found.pop("protocols/tls/callbacks.py"))
        theirs = {
            name
            for library in LIBRARIES
            for path in Path(import_module(library[:-1]).__file__).parent.rglob("*.py")
            if "test" not in path.parts[-2:]
            for name in [path.stem, *re.findall(r"\b_\w+", path.read_text())]
        }
        self.assertEqual([], [(path, names & theirs) for path, names in found.items() if names & theirs])


class TwistedFallbackTests(SynchronousTestCase):
    def test_transport_whose_buffer_cannot_be_inspected_is_not_written_directly(self):
        connection = Connection(Socket(), Protocol(), MemoryReactorClock())
        self.assertTrue(can_write_now(connection))
        del connection._tempDataBuffer
        self.assertFalse(can_write_now(connection))

    def test_running_a_second_reactor_does_not_change_twisteds_registered_io_thread(self):
        reactor = MemoryReactorClock()
        self.patch(threadable, "ioThread", 1)
        skip_io_thread_registration(reactor)
        threadable.registerAsIOThread()
        reactor.run()
        self.assertEqual(1, threadable.ioThread)

    def test_reactor_without_private_attributes_has_no_exit_signal_or_event_loop(self):
        reactor = MemoryReactorClock()
        self.assertEqual((None, None), (exit_signal(reactor), get_asyncio_loop(reactor)))


class PublicCallbacks:
    """Reruns TLS tests as if pyOpenSSL's private bindings had been removed."""

    def setUp(self):
        self.patch(callbacks, "lib", None)
        super().setUp()


class HandshakeTests(PublicCallbacks, test_contexts.HandshakeTests):
    """The fallback accepts the same peers and selects the same protocols."""


class RefusedClientTests(PublicCallbacks, test_contexts.RefusedClientTests):
    """The fallback rejects the same clients."""


class RefusedServerTests(PublicCallbacks, test_contexts.RefusedServerTests):
    """The fallback rejects the same servers."""

    def test_rejected_server_reports_the_alert_it_received(self):
        """The server still receives an alert, though OpenSSL chooses which."""
        server, _ = test_contexts.TLSHarness(self.server()).connect_client(self.client(), "other.example")
        self.assertRegex(server.reason, "^remote error: tls: ")


class ChainTests(PublicCallbacks, test_contexts.ChainTests):
    """The fallback verifies the whole chain."""
