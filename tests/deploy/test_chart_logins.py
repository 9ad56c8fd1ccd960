"""Under a kubelet, a new store needs a login or consent, and an upgrade changes no client's access."""

import shlex

from tests.deploy.kubernetes import LOGIN, InstallingCase
from tests.deploy.sandbox import CommandError
from tests.interop.procedures import steps_of
from twistedetcd import __version__


class LoginTests(InstallingCase):
    def check_upgrade_from_the_last_release(self, installed_value: str, *upgrade_flags: str) -> None:
        self.install_last_release("replicas=1", installed_value)
        self.etcdctl("put", "load/1", "value")
        [(command, _)] = steps_of("kubernetes.md", "Upgrading")
        self.sandbox.run(*shlex.split(command), "--set=image.repository=twistedetcd", *upgrade_flags)
        self.wait_for_rollout()
        [container] = self.pods()["etcd-0"]["spec"]["containers"]
        self.assertEqual(f"twistedetcd:{__version__}", container["image"])
        self.assert_all_members_have(["load/1"], ("etcd-0",))

    def test_installation_without_a_login_starts_only_with_consent(self) -> None:
        error = self.assertRaises(CommandError, self.deploy, "install")
        self.assertIn("auth.allowAnonymous=true", str(error))
        self.deploy("install", "auth.allowAnonymous=true")
        self.etcdctl("put", "load/1", "value")
        self.assert_all_members_have(["load/1"])

    def test_last_release_without_a_password_upgrades_without_consent(self) -> None:
        # That chart asks for consent only at an installation, so a release that began earlier has none.
        self.check_upgrade_from_the_last_release(
            "auth.allowAnonymous=true", "--set=auth.allowAnonymous=false"
        )

    def test_last_release_with_a_password_upgrades_and_still_requires_it(self) -> None:
        self.etcdctl_flags = LOGIN
        self.check_upgrade_from_the_last_release("auth.rootPasswordSecret=root")
        self.etcdctl_flags = ()
        self.assertIn("user name is empty", str(self.assertRaises(CommandError, self.etcdctl, "get", "a")))
