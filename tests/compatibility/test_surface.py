"""Every name and signature that a release offered still works."""

from pathlib import Path

from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory
from twisted.internet.ssl import CertificateOptions
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.compatibility.surface import parameters, resolve

LINES = [
    line.split()
    for path in Path(__file__).parent.glob("surface-*.txt")
    for line in path.read_text().splitlines()
]
PLUGIN_INTERFACES = """
    IApplier IApplierFactory IBackend IBackendFactory IBoundedBatches IBoundedWAL ICallLink IChannel
    IFile IFiles IPeerTransport IPeerTransportFactory IReadTransaction ISnapshotter IWAL IWALFactory
"""
ACCEPTS_BOTH = "twistedetcd.protocols.handshakes.SecureFactory.refused"
"""The two releases name its first parameter differently; a test of its own covers both."""


def accepts(new, old):
    """Return whether every call that was valid for the parameters ``old`` is valid for ``new``."""
    positional = [one for one in old if one[0] not in ":*"]
    optional = [one.lstrip(":") for one in new if one.endswith("=")]
    old_names, new_names = ({one.strip(":=") for one in side} for side in (old, new))
    return (
        [one.rstrip("=") for one in new[: len(positional)]] == [one.rstrip("=") for one in positional]
        and old_names <= new_names
        and all(one.lstrip(":") in optional for one in old if one.endswith("="))
        and all(f"{one}=" in optional for one in new_names - old_names - {"*", "**"})
    )


class SurfaceTests(SynchronousTestCase):
    def test_public_names_of_earlier_releases_still_exist_with_compatible_signatures(self):
        self.assertGreater(len(LINES), 1000)
        broken = []
        for name, *old in LINES:
            try:
                new = parameters(resolve(name))
            except (ImportError, AttributeError, KeyError):
                broken.append(f"{name} is missing")
                continue
            if not accepts(new, old) and name != ACCEPTS_BOTH:
                broken.append(f"{name}: {old} became {new}")
        self.assertFalse(broken, "\n".join(broken))

    def test_plugin_interfaces_require_no_new_methods(self):
        released = {name for name, *_ in LINES}
        for interface in PLUGIN_INTERFACES.split():
            name = f"twistedetcd.interfaces.{interface}"
            self.assertEqual(set(), {f"{name}.{one}" for one in resolve(name).names(all=True)} - released)

    def test_signature_check_allows_only_new_optional_parameters(self):
        self.assertTrue(accepts(["a=", "b=", ":c="], ["a", "b="]))
        for new in (["x", "b="], ["b=", "a="], ["a", "b"], ["a", ":b="], ["a", "b=", ":c"], ["a"]):
            self.assertFalse(accepts(new, ["a", "b="]), new)

    def test_tls_handshake_refusal_can_be_reported_with_a_host_string_or_an_address(self):
        reported = []
        arguments = CertificateOptions(), Factory(), lambda *report: reported.append(report), Clock()
        factory = resolve("twistedetcd.protocols.handshakes.SecureFactory")(*arguments)
        factory.refused(host="a", reason="why")
        factory.refused("b", "why")
        factory.refused(address=IPv4Address("TCP", "10.0.0.1", 5), reason="why")
        self.assertEqual([("a", "why"), ("b", "why"), ("10.0.0.1:5", "why")], reported)
