"""A client whose logins a busy member refuses."""

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.api.security import passwords
from twistedetcd.testing.cluster import SimulatedCluster

TTL_SECONDS = 60
STORM_SECONDS = 35  # outlasts the timeout of a call, and includes a renewal


@extended
class RefusedLoginTests(SynchronousTestCase):
    def test_watch_and_lease_outlast_the_refusals(self):
        cluster = SimulatedCluster(flags=["--bcrypt-cost=4"])
        self.addCleanup(cluster.close)
        client, result = cluster.client("root", "secret"), cluster.result
        result(client.add_user("root", "secret"))
        result(client.grant_role("root", "root"))
        result(client.enable_auth())
        lease = result(client.lease(TTL_SECONDS))
        result(client.put("leased", "alive", lease=lease.id))
        watch = client.watch("watched")
        result(watch.begun)

        storm = self.patch(passwords, "is_too_late", lambda *seconds: True)
        authenticator = client.channel.authenticator
        authenticator.discard_token(authenticator.token)
        cluster.crash("m1")
        cluster.heal()
        cluster.advance(STORM_SECONDS)
        self.assertIsNone(authenticator.token)
        storm.restore()

        result(cluster.client("root", "secret").put("watched", "changed"))
        self.assertEqual(b"changed", result(watch.next()).kv.value)
        cluster.advance(TTL_SECONDS)
        self.assertEqual(b"alive", result(client.get("leased")).value)
