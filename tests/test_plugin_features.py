"""A member finds the internal features of a plugin by their names, and works without them."""

from types import SimpleNamespace
from typing import Generic, TypeVar
from unittest.mock import Mock, call

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import plugin_features
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.config import Config
from twistedetcd.config.plugins import is_durable
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.peers.rafthttp.transport import RaftHTTPTransport
from twistedetcd.peers.tcp import TCPNetwork
from twistedetcd.plugin_features import close_for_deletion, has_feature
from twistedetcd.wal.log import SegmentedWAL

ATTRIBUTE_BY_FEATURE = {
    plugin_features.PreallocatingWAL: "stop_preallocating",
    plugin_features.DiscardableBackend: "expect_deletion",
    plugin_features.MappedBackend: "reduced_map_bytes",
    plugin_features.LocatedBackend: "path",
    plugin_features.ProxyDetectingTransport: "proxied_peer_ids",
    plugin_features.ListeningTransport: "listening_ports",
    plugin_features.PeerAddressChecker: "mismatched_peer_address",
}


class ForwardingPlugin:
    def __init__(self, wrapped):
        self._wrapped = wrapped

    def __getattr__(self, name):
        return getattr(self._wrapped, name)


class FeatureTests(SynchronousTestCase):
    def test_each_feature_needs_exactly_its_attribute_which_a_wrapper_may_forward(self):
        for feature, name in ATTRIBUTE_BY_FEATURE.items():
            plugin = ForwardingPlugin(SimpleNamespace(**{name: ""}))
            self.assertEqual([feature], [one for one in ATTRIBUTE_BY_FEATURE if has_feature(plugin, one)])
            self.assertFalse(has_feature(SimpleNamespace(**{name: None}), feature))

    def test_plugin_without_features_gets_the_defaults(self):
        plugin = object()
        self.assertEqual("directory", plugin_features.store_path_of(plugin, "directory"))
        self.assertEqual((), plugin_features.proxied_peer_ids_of(plugin))
        self.assertEqual((), plugin_features.listening_ports_of(plugin))
        self.assertEqual("", plugin_features.mismatched_peer_address_of(plugin))

    def test_discarded_store_gets_expect_deletion_before_close_if_it_has_that_method(self):
        for methods in (["expect_deletion", "close"], ["close"]):
            store = Mock(spec=methods)
            close_for_deletion(ForwardingPlugin(store))
            self.assertEqual([getattr(call, name)() for name in methods], store.mock_calls)

    def test_stopping_member_calls_stop_preallocating_if_its_wal_has_that_method(self):
        for methods in (["stop_preallocating"], []):
            wal = Mock(spec=methods)
            MemberDisk.stop_preallocating(SimpleNamespace(wal=ForwardingPlugin(wal)))
            self.assertEqual([getattr(call, name)() for name in methods], wal.mock_calls)

    def test_backend_is_durable_unless_its_factory_says_otherwise(self):
        self.assertTrue(is_durable(object()))
        self.assertFalse(is_durable(SimpleNamespace(durable=False)))


class SubclassTests(SynchronousTestCase):
    """The features restrict no subclass of a built-in plugin."""

    bases = (LMDBBackend, SegmentedWAL, RaftHTTPTransport, TCPNetwork, *ATTRIBUTE_BY_FEATURE)

    def test_subclass_may_have_its_own_metaclass(self):
        class Registering(type):
            pass

        for base in self.bases:
            self.assertIs(Registering, type(Registering("Plugin", (base,), {})))

    def test_subclass_may_name_generic_first(self):
        for base in self.bases:

            class Plugin(Generic[TypeVar("T")], base):
                pass

            self.assertIs(Plugin, Plugin[int].__origin__)

    def test_network_may_record_a_mismatch_that_it_has_found_itself(self):
        network = TCPNetwork(Config.from_options(data_dir=self.mktemp()), Clock())
        network.mismatched_peer_address = "10.0.0.2:4000"
        self.assertEqual("10.0.0.2:4000", plugin_features.mismatched_peer_address_of(network))
