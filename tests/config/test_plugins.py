"""The lookup of plugins."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

import twisted.plugins
from twistedetcd.config import plugins
from twistedetcd.config.manual import format_plugin_list
from twistedetcd.errors import ConfigError
from twistedetcd.interfaces import PluginOption
from twistedetcd.member_data.applier_plugins import ApplierPlugins


class LookupTests(SynchronousTestCase):
    def install(self, *factories):
        self.patch(twisted.plugins, "__path__", [self.mktemp()])
        self.patch(plugins, "getPlugins", lambda interface: factories)

    def test_backend_name_falls_back_to_lower_case_and_its_options_keep_their_case(self):
        lower = SimpleNamespace(name="mine", options={"path": PluginOption(parse=str, help="")})
        exact = SimpleNamespace(name="Mine", options={})
        self.install(lower, exact)
        self.assertEqual((exact, {}), plugins.select_plugin("--backend", "Mine"))
        self.assertEqual((lower, {"path": "/A"}), plugins.select_plugin("--backend", "MINE:path=/A"))
        for flag in ("--wal", "--peer-transport", "--applier"):
            self.assertRaises(ConfigError, plugins.select_plugin, flag, "MINE")

    def test_factory_without_name_or_options_is_refused_with_the_missing_attribute(self):
        for missing, attributes in (("name", {"options": {}}), ("options", {"name": "mine"})):
            self.install(SimpleNamespace(**attributes))
            for flag in plugins.PLUGIN_FLAGS:
                error = self.assertRaises(ConfigError, plugins.select_plugin, flag, "mine")
                self.assertIn(f"must set the attribute {missing}", str(error))

    def test_applier_without_changes_results_is_refused_with_the_missing_attribute(self):
        self.install(SimpleNamespace(name="mine", options={}))
        error = self.assertRaises(ConfigError, ApplierPlugins, "mine")
        self.assertIn("applier mine must set the attribute changes_results", str(error))

    def test_factory_without_help_or_options_is_listed(self):
        self.install(SimpleNamespace(name="mine"))
        self.assertIn("  mine", format_plugin_list())

    def test_loaded_plugin_outlives_its_files_and_a_later_one_is_found(self):
        first, second = (SimpleNamespace(name=name, options={}) for name in ("first", "second"))
        on_disk = [first]
        self.patch(twisted.plugins, "__path__", [self.mktemp()])
        self.patch(plugins, "getPlugins", lambda interface: on_disk)
        plugins.select_plugin("--backend", "first")
        on_disk[:] = [second]
        for plugin in (first, second, first):
            self.assertEqual((plugin, {}), plugins.select_plugin("--backend", plugin.name))
