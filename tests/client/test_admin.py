"""The client's methods for users, roles and maintenance."""

from tests.client.test_failures import ClusterClientCase
from tests.tiers import extended
from twistedetcd.pb.rpc_pb2 import AlarmRequest


class AdminTests(ClusterClientCase):
    def test_users_roles_and_permissions_are_listed_until_they_are_removed(self):
        client, result = self.client, self.result
        result(client.add_user("app", None))
        result(client.add_role("reader"))
        result(client.grant_role("app", "reader"))
        result(client.grant_permission("reader", "read", "a", "b"))
        self.assertEqual(["app"], result(client.users()))
        self.assertEqual(["reader"], result(client.roles()))
        self.assertEqual(["reader"], result(client.user_roles("app")))
        self.assertEqual([b"a"], [one.key for one in result(client.role_permissions("reader"))])
        result(client.revoke_permission("reader", "a", "b"))
        self.assertEqual([], result(client.role_permissions("reader")))
        result(client.revoke_role("app", "reader"))
        self.assertEqual([], result(client.user_roles("app")))
        result(client.delete_role("reader"))
        result(client.delete_user("app"))
        self.assertEqual([], result(client.users()) + result(client.roles()))

    @extended
    def test_changed_password_can_disable_authentication(self):
        client, result = self.client, self.result
        result(client.add_user("root", "old"))
        result(client.grant_role("root", "root"))
        result(client.change_password("root", "new"))
        result(client.enable_auth())
        result(self.cluster.client("root", "new").disable_auth())
        self.assertIsNone(result(client.get("a")))

    def test_alarm_outlasts_a_defragmentation_until_it_is_disarmed(self):
        client, result = self.client, self.result
        request = AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")
        result(client.call("/etcdserverpb.Maintenance/Alarm", request))
        result(client.defragment())
        [alarm] = result(client.alarms())
        result(client.disarm(alarm))
        self.assertEqual([], result(client.alarms()))
