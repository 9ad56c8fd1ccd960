"""The planner agrees with the table of cases that the console's planner also runs."""

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.client.txn import delete, prefix, put
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from twistedetcd.testing.cluster import ClusterMixin

CASES = json.loads((Path(__file__).parents[1] / "vectors" / "revert_plans.json").read_text())["cases"]


@extended
class PlannerTests(ClusterMixin, SynchronousTestCase):
    def build_history(self, client, case):
        """Write a case's states, and return the real revisions of its revisions 4 (the target) and 5."""
        wait, target, now = self.cluster.result, case["target"], case["now"]

        def write(key, record):
            return put(key, record["value"], int(record.get("lease", "0"))) if record else delete(key)

        def commit(writes):
            return wait(client.txn([], writes)).header.revision

        undone = case.get("undo", {}).get("keys", [])
        fifth = {key: record for key, record in now.items() if record["mod_revision"] == 5}
        later = {key: record for key, record in now.items() if record["mod_revision"] > 5}
        later |= dict.fromkeys(case["deleted_since"])
        fifth |= {key: None for key in target if key not in now and key not in later}
        fifth |= {key: {"value": "interim"} for key in undone if key in later}
        leases = {record["lease"] for record in (*target.values(), *now.values()) if "lease" in record}
        for lease in leases:
            wait(client.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=int(lease), TTL=600)))
        revisions = [commit([write(*item) for item in state.items()]) for state in (target, fifth, later)]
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
