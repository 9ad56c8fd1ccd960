"""The planner agrees with the table of cases that the console's planner also runs."""

from twisted.trial.unittest import SynchronousTestCase

from tests.client.revert_cases import CASES, history_of, leases_of
from tests.tiers import extended
from twistedetcd.client.txn import prefix
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from twistedetcd.testing.cluster import ClusterMixin


@extended
class PlannerTests(ClusterMixin, SynchronousTestCase):
    def build_history(self, client, case):
        """Write a case's states, and return the real revisions of its revisions 4 (the target) and 5."""
        wait, leases = self.cluster.result, leases_of(case)
        for lease in leases:
            wait(client.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=int(lease), TTL=600)))
        revisions = [wait(client.txn([], writes)).header.revision for writes in history_of(case)]
        for lease in leases - set(case["leases"]):
            wait(client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=int(lease))))
        return revisions[:2]

    def test_plans_match_the_table_of_cases(self):
        wait = self.cluster.result
        for number, case in enumerate(CASES):
            client, options = self.cluster.client().prefixed(f"{number}/"), dict(case["options"])
            target, fifth = self.build_history(client, case)
            if "unchanged_since" in options:
                options["unchanged_since"] = fifth
            if "undo" in case:
                plan = wait(client.plan_undo(fifth, **options))
            else:
                plan = wait(client.plan_revert(*prefix(""), to=target, **options))
            lists = {
                name: getattr(plan, name) for name in ("conflicts", "expired", "leased", "kept", "reattached")
            }
            lists["deletes"] = [write.key for write in plan.writes if write.after is None]
            lists["puts"] = [write.key for write in plan.writes if write.after is not None]
            found = {name: [key.decode() for key in keys] for name, keys in lists.items() if keys}
            self.assertEqual(case["expected"], found, case["name"])
            for lease in case["leases"]:
                wait(client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=int(lease))))
