"""Under a kubelet, a cluster with TLS, a root password and backups survives the manual's emergencies."""

import json

from tests.deploy.kubernetes import LOGIN, MEMBERS, SECURE, TLS, KubernetesCase
from tests.deploy.sandbox import CommandError, eventually


class EmergencyTests(KubernetesCase):
    etcdctl_flags = (*TLS, *LOGIN)

    def set_up_sandbox(self) -> None:
        super().set_up_sandbox()
        self.create_backup_claim()
        self.deploy("install --wait", *SECURE)

    def write_keys(self) -> list[str]:
        """Return some new keys, which the backup has too."""
        load = self.start_load()
        load.stop()
        self.etcdctl("backup", "now")
        return load.acknowledged

    def assert_login_is_required(self) -> None:
        error = self.assertRaises(
            CommandError, self.kubectl, "exec", "etcd-0", "--", "etcdctl", *TLS, "get", "a"
        )
        self.assertIn("permission denied", str(error))

    def test_cluster_requires_a_certificate_and_a_login_and_has_no_warnings(self) -> None:
        self.assert_login_is_required()
        without_certificate = ("exec", "etcd-0", "--", "etcdctl", *TLS[:2], *LOGIN, "get", "a")
        self.assertRaises(CommandError, self.kubectl, *without_certificate)
        eventually(lambda: "No warnings" in self.etcdctl("check", "cluster"), "the warnings to clear")

    def test_lost_pod_returns_as_the_same_member_while_the_others_serve(self) -> None:
        before, load = self.voters(), self.start_load()
        self.lose_pods("etcd-1")
        load.wait_for_more()
        self.assertNotIn("etcd-1", self.ready_pods())
        self.wait_for_rollout()
        load.stop()
        self.assertEqual(before, self.voters())
        self.assert_all_members_have(load.acknowledged)

    def test_member_replaces_itself_after_losing_its_claim_while_the_others_serve(self) -> None:
        before, load = self.voters(), self.start_load()
        self.lose_claims("etcd-0")
        load.wait_for_more()
        self.assertNotIn("etcd-0", self.ready_pods())
        self.wait_for_rollout()
        load.stop()
        after = self.voters()
        self.assertEqual({"etcd-0"}, {name for name in MEMBERS if before[name] != after[name]})
        self.assert_all_members_have(load.acknowledged)

    def test_pods_restore_the_backup_after_losing_all_claims(self) -> None:
        keys = self.write_keys()
        self.lose_claims(*MEMBERS)
        self.wait_for_rollout()
        self.assert_all_members_have(keys)
        self.assert_login_is_required()

    def test_survivor_is_recovered_in_a_copy_of_its_pod_after_the_quorum_is_lost(self) -> None:
        keys = self.write_keys()
        self.lose_claims("etcd-1", "etcd-2")
        self.follow("emergencies.md", "On Kubernetes")
        self.wait_for_rollout()
        self.assert_all_members_have(keys)

    def test_pods_restore_an_earlier_state(self) -> None:
        put = json.loads(self.etcdctl("put", "load/earlier", "value", "--write-out=json"))
        self.etcdctl("del", "load/earlier")
        self.etcdctl("backup", "now")
        self.restart_without(MEMBERS, f"backup.restoreIfEmpty={put['header']['revision']}")
        self.assert_all_members_have(["load/earlier"])
        # Restarting the pods together is quicker than a rollout.
        self.restart_without((), "backup.restoreIfEmpty=auto")
        self.assert_all_members_have(["load/earlier"])
