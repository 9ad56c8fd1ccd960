"""The table of cases that the planners of the client and of the console both run."""

import json
from pathlib import Path

from twistedetcd.client.txn import delete, put

CASES = json.loads((Path(__file__).parents[1] / "vectors" / "revert_plans.json").read_text())["cases"]


def leases_of(case):
    """Return the IDs of the leases that a case's history needs, including those that expire."""
    records = [*case["target"].values(), *case["now"].values()]
    return {record["lease"] for record in records if "lease" in record}


def history_of(case):
    """Return the operations of a case's revision 4 (the target), of its revision 5, and of two later ones."""

    def write(key, record):
        return put(key, record["value"], int(record.get("lease", "0"))) if record else delete(key)

    target, now = case["target"], case["now"]
    recreated = {key: {"value": "interim"} for key in case.get("recreated", [])}
    undone = case.get("undo", {}).get("keys", [])
    fifth = {key: record for key, record in now.items() if record["mod_revision"] == 5}
    later = {key: record for key, record in now.items() if record["mod_revision"] > 5}
    later |= dict.fromkeys(case["deleted_since"])
    fifth |= {key: None for key in target if key not in now and key not in later}
    fifth |= {key: {"value": "interim"} for key in undone if key in later}
    fifth |= dict.fromkeys(recreated)
    return [[write(*item) for item in state.items()] for state in (target, fifth, recreated, later)]
