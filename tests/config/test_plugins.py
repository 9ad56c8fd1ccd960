"""The lookup of plugins."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

import twisted.plugins
from twistedetcd.config import plugins


class LookupTests(SynchronousTestCase):
    def test_loaded_plugin_outlives_its_files_and_a_later_one_is_found(self):
        first, second = (SimpleNamespace(name=name, options={}) for name in ("first", "second"))
        on_disk = [first]
        self.patch(twisted.plugins, "__path__", [self.mktemp()])
        self.patch(plugins, "getPlugins", lambda interface: on_disk)
        plugins.select_plugin("--backend", "first")
        on_disk[:] = [second]
        for plugin in (first, second, first):
            self.assertEqual((plugin, {}), plugins.select_plugin("--backend", plugin.name))
