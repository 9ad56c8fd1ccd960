"""Watches, mirrors and locks after a member has ended their stream because its user's access changed."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix
from twistedetcd.testing.cluster import SimulatedCluster


@extended
class ChangedAccessTests(SynchronousTestCase):
    """``ann`` has a watch and a mirror, and waits for a lock that root holds."""

    def setUp(self, *flags):
        self.cluster = SimulatedCluster(3, ["--bcrypt-cost=4", *flags])
        self.addCleanup(self.cluster.close)
        self.result = self.cluster.result
        self.root, self.ann = self.cluster.client("root", "root"), self.cluster.client("ann", "ann")
        for name in ("root", "ann"):
            self.result(self.root.add_user(name, name))
            self.result(self.root.grant_role(name, "root"))

    def begin_waiting(self, client):
        self.held = self.result(self.root.lock("lock").acquire())
        self.watch, self.mirror = client.watch("app/a"), client.mirror(*prefix("app/"))
        self.acquiring = client.lock("lock").acquire()
        self.cluster.advance(1)

    def write_and_release(self):
        self.result(self.root.put("app/a", "first"))
        self.result(self.root.put("app/a", "second"))
        self.result(self.held.release())
        self.cluster.advance(3)

    def assert_all_resume(self):
        self.write_and_release()
        self.assertEqual([b"first", b"second"], [event.kv.value for event in self.result(self.watch.batch())])
        self.assertEqual(b"second", self.mirror.records[b"app/a"].value)
        self.assertFalse(self.result(self.acquiring).is_lost)

    def assert_all_fail(self, error):
        self.write_and_release()
        self.assertRaises(error, self.result, self.watch.next())
        self.assertRaises(error, self.result, anext(aiter(self.mirror)))
        self.assertRaises(error, self.result, self.acquiring)

    def test_client_with_a_password_resumes_after_authentication_is_enabled(self):
        self.begin_waiting(self.ann)
        self.result(self.root.enable_auth())
        self.assert_all_resume()

    def test_client_that_changes_its_own_password_resumes(self):
        self.result(self.root.enable_auth())
        self.begin_waiting(self.ann)
        self.result(self.ann.change_password("ann", "new"))
        self.assert_all_resume()

    def test_anonymous_client_fails_after_authentication_is_enabled(self):
        self.begin_waiting(self.cluster.client())
        self.result(self.root.enable_auth())
        self.assert_all_fail(errors.UserEmptyError)

    def test_client_with_the_old_password_fails(self):
        self.result(self.root.enable_auth())
        self.begin_waiting(self.ann)
        self.result(self.root.change_password("ann", "new"))
        self.assert_all_fail(errors.AuthFailedError)

    def test_client_without_the_permission_fails(self):
        self.result(self.root.enable_auth())
        self.begin_waiting(self.ann)
        self.result(self.root.revoke_role("ann", "root"))
        self.assert_all_fail(errors.PermissionDeniedError)

    def test_client_of_a_deleted_user_fails(self):
        self.result(self.root.enable_auth())
        self.begin_waiting(self.ann)
        self.result(self.root.delete_user("ann"))
        self.assert_all_fail(errors.AuthFailedError)


class ChangedAccessWithJWTsTests(ChangedAccessTests):
    """Any change of users or roles makes every JWT stale."""

    def setUp(self):
        secret = Path(self.mktemp()).absolute()
        secret.write_text("s" * 32)
        super().setUp(f"--auth-token=jwt,sign-method=HS256,priv-key={secret}")

    def test_client_outlasts_changes_of_other_users_that_follow_each_login(self):
        self.result(self.root.enable_auth())
        authenticator = self.ann.channel.authenticator
        log_in = authenticator.log_in

        def log_in_before_a_change(*arguments):
            return log_in(*arguments).addCallback(lambda _: self.root.change_password("root", "root"))

        changes = self.patch(authenticator, "log_in", log_in_before_a_change)
        self.begin_waiting(self.ann)
        self.cluster.advance(self.ann.channel.call_seconds + 1)
        changes.restore()
        self.cluster.advance(3)
        self.assert_all_resume()
