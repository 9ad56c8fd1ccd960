"""Applications and error trackers log ``repr(config)``, so it shows no secret."""

from dataclasses import fields, replace

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse

SECRET = "correct-horse"


class SecretTests(SynchronousTestCase):
    def test_no_field_that_is_named_like_a_secret_is_shown(self):
        names = {one.name for one in fields(Config) if one.name.endswith(("password", "secret"))}
        self.assertLessEqual({"root_password", "discovery_password"}, names)
        for name in names:
            self.assertNotIn(SECRET, repr(replace(Config.from_options(), **{name: SECRET})))

    def test_password_after_a_user_name_is_not_shown(self):
        self.assertNotIn(SECRET, repr(Config.from_options(discovery_user=f"ann:{SECRET}")))

    def test_password_from_a_known_or_unknown_environment_variable_is_not_shown(self):
        for name in ("ETCD_DISCOVERY_PASSWORD", "ETCD_ROOT_PASSWORD"):
            self.assertNotIn(SECRET, repr(parse([], {name: SECRET}, open)))
