"""The native peer transport passes the conformance suite on an in-memory network."""

from twistedetcd.testing import test_built_in


class PeerTransportTests(test_built_in.TCPTests):
    """A partition drops data silently, so the transport must detect it by timeout."""


class ResetTests(PeerTransportTests):
    """A partition resets the connections."""

    should_reset_on_partition = True
